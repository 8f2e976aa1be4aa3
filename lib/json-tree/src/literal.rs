//! JSON literals in Rust source.

/// Builds a value from JSON in which keys and values may be expressions. A value is borrowed, and may have any type that is
/// `Serialize`.
#[macro_export]
macro_rules! json {
    (@items $list:ident) => {};
    (@items $list:ident $item:tt $(, $($rest:tt)*)?) => {
        $list.push($crate::json!($item));
        $crate::json!(@items $list $($($rest)*)?);
    };
    (@items $list:ident $item:expr $(, $($rest:tt)*)?) => {
        $list.push($crate::json!($item));
        $crate::json!(@items $list $($($rest)*)?);
    };

    // The brackets collect the tokens of a key.
    (@members $map:ident []) => {};
    (@members $map:ident [$($key:tt)*] $last:tt : $value:tt $(, $($rest:tt)*)?) => {
        $map.put(($($key)* $last).into(), $crate::json!($value));
        $crate::json!(@members $map [] $($($rest)*)?);
    };
    (@members $map:ident [$($key:tt)*] $last:tt : $value:expr $(, $($rest:tt)*)?) => {
        $map.put(($($key)* $last).into(), $crate::json!($value));
        $crate::json!(@members $map [] $($($rest)*)?);
    };
    (@members $map:ident [$($key:tt)*] $next:tt $($rest:tt)+) => {
        $crate::json!(@members $map [$($key)* $next] $($rest)+);
    };

    (null) => { $crate::Value::Null };
    ([]) => { $crate::Value::Array(::std::vec::Vec::new()) };
    ({}) => { $crate::Value::Object($crate::Map::new()) };
    ([$($items:tt)+]) => {
        $crate::Value::Array({
            let mut list = ::std::vec::Vec::new();
            $crate::json!(@items list $($items)+);
            list
        })
    };
    ({$($members:tt)+}) => {
        $crate::Value::Object({
            let mut map = $crate::Map::new();
            $crate::json!(@members map [] $($members)+);
            map
        })
    };
    ($value:expr) => { $crate::Value::of(&$value) };
}
