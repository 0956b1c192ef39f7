"""What `cluster up`, `cluster restore` and `master replace` do over ssh with the directories of masters."""
