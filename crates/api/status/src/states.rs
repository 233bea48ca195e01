//! The macro that defines the states in status documents.

/// States with the words that stand for them in the document.
macro_rules! states {
    ($($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $state:ident = $word:literal,)* })*) => {
        $($(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$about])* #[serde(rename = $word)] $state,)*
            /// A newer `up` has more of them.
            #[serde(other, rename = "unknown")]
            Unknown,
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(match self { $($name::$state => $word,)* $name::Unknown => "unknown" })
            }
        })*
    };
}
