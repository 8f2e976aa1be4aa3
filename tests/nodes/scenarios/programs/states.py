"""The model of operators.py: every state that one claim has had, and which of them still exist."""

from dataclasses import dataclass, field


@dataclass(eq=False)
class Files:
    """The files of a volume on one node, which keeps them after they are deleted or replaced."""

    volume: str
    node: str
    text: str
    # The states that they have been in since their last change.
    shows: list = field(default_factory=list)


@dataclass(eq=False)
class State:
    """A restore continues the state that it has taken the data from."""

    parent: 'State | None'
    files: Files
    text: str
    is_saved: bool = False


class Claim:
    def __init__(self):
        self.states = []

    @property
    def now(self):
        return self.states[-1]

    def step(self, parent, files):
        self.states.append(State(parent, files, files.text))
        files.shows.append(self.now)

    def write(self, text):
        files = self.now.files
        files.text, files.shows = text, []
        self.step(self.now, files)

    def last_of(self, volume):
        return next(state for state in reversed(self.states) if state.files.volume == volume)

    def ancestors(self, state):
        volume = state.files.volume
        while state and state.files.volume == volume:
            yield state
            state = state.parent

    def saved(self, state):
        """The nearest ancestor that is in a backup. Without one, the last backup of the volume until then."""
        earlier = reversed(self.states[: self.states.index(state) + 1])
        candidates = [*self.ancestors(state), *earlier]
        return next((one for one in candidates if one.is_saved and one.files.volume == state.files.volume), None)

    def best(self, state, lost_node=None):
        """The nearest ancestor that still exists, in a backup or on a node."""
        for one in self.ancestors(state):
            if one.is_saved or (one in one.files.shows and one.files.node != lost_node):
                return one
        return self.saved(state)
