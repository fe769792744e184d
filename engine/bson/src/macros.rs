//! Literals in the syntax of JSON.

/// Builds a [`Document`](crate::Document): `doc! { "a": 1, name: [null, { "b": x + 1 }] }`.
///
/// A name is a literal, a variable or an expression in parentheses. A value is `null`, `{..}`,
/// `[..]` or an expression that implements [`Encode`](crate::Encode), which is only borrowed.
#[macro_export]
macro_rules! doc {
    () => { $crate::Document::new() };
    (@fields $to:ident) => {};
    (@fields $to:ident $name:tt : null $(, $($rest:tt)*)?) => {
        $to.append(&$name, $crate::ValueRef::Null);
        $crate::doc!(@fields $to $($($rest)*)?);
    };
    (@fields $to:ident $name:tt : { $($fields:tt)* } $(, $($rest:tt)*)?) => {
        $to.append(&$name, $crate::doc!($($fields)*));
        $crate::doc!(@fields $to $($($rest)*)?);
    };
    (@fields $to:ident $name:tt : [ $($items:tt)* ] $(, $($rest:tt)*)?) => {
        $to.append(&$name, $crate::array!($($items)*));
        $crate::doc!(@fields $to $($($rest)*)?);
    };
    (@fields $to:ident $name:tt : $value:expr $(, $($rest:tt)*)?) => {
        $to.append(&$name, &$value);
        $crate::doc!(@fields $to $($($rest)*)?);
    };
    ($name:tt : $($rest:tt)+) => {{
        let mut builder = $crate::DocumentBuilder::new();
        $crate::doc!(@fields builder $name : $($rest)+);
        builder.finish()
    }};
}

/// Builds an [`Array`](crate::Array) from values as in [`doc!`].
#[macro_export]
macro_rules! array {
    () => { $crate::Array::new() };
    (@items $to:ident) => {};
    (@items $to:ident null $(, $($rest:tt)*)?) => {
        $to.push($crate::ValueRef::Null);
        $crate::array!(@items $to $($($rest)*)?);
    };
    (@items $to:ident { $($fields:tt)* } $(, $($rest:tt)*)?) => {
        $to.push($crate::doc!($($fields)*));
        $crate::array!(@items $to $($($rest)*)?);
    };
    (@items $to:ident [ $($items:tt)* ] $(, $($rest:tt)*)?) => {
        $to.push($crate::array!($($items)*));
        $crate::array!(@items $to $($($rest)*)?);
    };
    (@items $to:ident $value:expr $(, $($rest:tt)*)?) => {
        $to.push(&$value);
        $crate::array!(@items $to $($($rest)*)?);
    };
    (@items $($rest:tt)*) => { compile_error!("expected values separated by commas") };
    ($($items:tt)+) => {{
        let mut builder = $crate::ArrayBuilder::new();
        $crate::array!(@items builder $($items)+);
        builder.finish()
    }};
}

/// Builds a [`Value`](crate::Value) from `null`, `{..}`, `[..]` or an expression.
#[macro_export]
macro_rules! value {
    (null) => { $crate::Value::Null };
    ({ $($fields:tt)* }) => { $crate::Value::Document($crate::doc!($($fields)*)) };
    ([ $($items:tt)* ]) => { $crate::Value::Array($crate::array!($($items)*)) };
    ($value:expr) => { $crate::Value::from($value) };
}
