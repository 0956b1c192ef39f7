"""An event as a message that Slack, Discord and Mattermost show alike. [pure]"""

from __future__ import annotations

from depalma.model import EventView, JobSpec

#: A message has at most six values, so it stays below Discord's limit of 2,000 characters.
_VALUE_CHARACTERS = 250
#: A backtick would end the code span. Slack reads `<!channel>` and `<URL|label>` even inside of one.
_HARMLESS = str.maketrans("`<>", "'‹›")


def chat_text(cluster: str, event: EventView, spec: JobSpec | None, missing: int | None) -> str:
    """Returns the message. What users have written is in code spans, where it formats nothing and notifies nobody."""
    words = [_code(cluster), event.kind]
    if event.task is not None:
        words.append(f"task {event.job}.{event.task}")
    elif event.job is not None:
        words.append(f"job {event.job}")
    if spec is not None and spec.name:
        words.append(_code(spec.name))
    if spec is not None and spec.user:
        words.append(f"of {_code(spec.user)}")
    if event.host:
        words.append(f"on {_code(event.host)}")
    lines = [" ".join(words)]
    details = ", ".join(f"{key}: {value}" for key, value in event.detail.items() if value not in (None, ""))
    if details:
        lines.append(_code(details))
    if event.failure is not None:
        lines.append(f"Cause: {_code(event.failure.cause)}")
    if missing:
        lines.append(f"Earlier events that were dropped: {missing}")
    return "\n".join(lines)


def _code(text: str) -> str:
    """Returns text as a Markdown code span: shortened, on one line, without characters that could end the span."""
    shown = "".join(character if character.isprintable() else " " for character in text[:_VALUE_CHARACTERS])
    ellipsis = "…" if len(text) > _VALUE_CHARACTERS else ""
    return f"`{shown.translate(_HARMLESS) or ' '}{ellipsis}`"
