//! Limits the connections of a copy of a cluster. Its objects still name the servers that the original uses.

/// The servers that the objects of a cluster can make the API server connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EgressScope {
    /// The cluster is no copy.
    Anywhere,
    /// A copy with nodes.
    OwnPods,
    /// A copy without real nodes. The addresses of its pods may be those of the original's.
    Nothing,
}

impl EgressScope {
    /// `copy_of` is the value of that setting.
    pub(crate) fn new(copy_of: &str, has_real_nodes: bool) -> Self {
        match (copy_of, has_real_nodes) {
            ("", _) => Self::Anywhere,
            (_, true) => Self::OwnPods,
            (_, false) => Self::Nothing,
        }
    }

    /// Why the server does not connect to anything but a running pod of its cluster, if it does not.
    pub(crate) fn refusal(self) -> Option<&'static str> {
        match self {
            Self::Anywhere => None,
            Self::OwnPods => Some("this cluster is a copy, and connects only to its own pods"),
            Self::Nothing => {
                Some("this cluster is a copy in which no pod runs, and connects to no other server")
            }
        }
    }
}
