//! The ids in the life of a volume. All are texts of similar form, so each has a type: the name of a volume in the place of a
//! dataset would address other data, and does not compile.

use serde::{Deserialize, Serialize};

macro_rules! id {
    ($(#[$comment:meta])* $name:ident) => {
        $(#[$comment])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(String);

        impl $name {
            /// Names the kind of a text from an object, a file or a user.
            pub fn new(text: impl Into<String>) -> Self {
                Self(text.into())
            }

            /// Whether it is not known yet.
            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }

            /// The text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::ops::Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(formatter)
            }
        }
    };
}

id! {
    /// The name of a PersistentVolume, which is also that of its repository of backups.
    VolumeName
}

id! {
    /// Tells the sets of data of one volume apart; see [`crate::datasets`].
    DatasetId
}

id! {
    /// The id of one backup in the restic repository of a volume.
    SnapshotId
}

id! {
    /// The uid of a claim. A claim that is created again has the same name and another uid.
    ClaimUid
}
