"""Generated scripts save, tidy and crash. Whenever their directory may be committed, a whole state is in it."""

import random

from depalma.agent.checkpoints.directory_changes import DirectoryChanges

NAMES = ["a", "b", "c"]


class Directory:
    def __init__(self):
        self.changes, self.time = DirectoryChanges(), 0
        self.is_whole = {"a": True}

    def note(self, name, change):
        self.time += 1
        self.changes.note(name, change, self.time)

    def write(self, name, is_whole):
        if name not in self.is_whole:
            self.note(name, "made file")
        self.is_whole[name] = is_whole
        self.note(name, "written")

    def tidy(self, chance):
        name, target = chance.sample(NAMES, 2)
        if name in self.is_whole and chance.random() < 0.5:
            is_whole = self.is_whole.pop(name)
            self.note(name, "removed")
            if chance.random() < 0.5:
                self.is_whole[target] = is_whole
                self.note(target, "written")

    def run_program(self, chance, succeeds):
        began = self.time + 1
        self.write(chance.choice(NAMES), succeeds)
        self.tidy(chance)
        return range(began, self.time + 1)


def test_a_crash_is_excused_only_beside_a_whole_state():
    excused = 0
    for seed in range(3000):
        chance, directory, saves = random.Random(seed), Directory(), []
        for _ in range(chance.randrange(3)):
            directory.tidy(chance)
            saves.append(directory.run_program(chance, succeeds=True))
        directory.tidy(chance)
        crash = directory.run_program(chance, succeeds=False)
        directory.tidy(chance)
        if directory.changes.has_whole_state({"a"}, set(directory.is_whole), saves, crash.start):
            assert any(directory.is_whole.values()), seed
            excused += 1
    assert excused > 500


def test_a_state_that_went_before_the_watch_began_is_missed():
    changes = DirectoryChanges()
    changes.note("settings", "written", 1)
    changes.note("new", "made file", 2)
    assert not changes.has_whole_state({"old"}, {"settings", "new"}, [range(1, 2)], began=2)
    assert not changes.has_whole_state({"new"}, {"settings", "new"}, [range(1, 2)], began=2)


def test_more_changes_than_can_be_followed_excuse_nothing():
    changes = DirectoryChanges()
    for number in range(20_000):
        changes.note(f"sample{number}", "made file", 1)
    changes.note("old", "written", 2)
    assert not changes.has_whole_state({"old"}, {"old"}, [], began=1)
