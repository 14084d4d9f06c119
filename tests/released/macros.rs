//! Short notations for code that only has to compile.

/// Stands for a value of any type in code that never runs.
pub(crate) fn any<T>() -> T {
    unreachable!()
}

/// Each enum has at least these variants.
macro_rules! variants {
    ($($enum:ident: $($variant:ident)+;)+) => { $(use $enum::{$($variant as _),+};)+ };
}

/// Each type has at least these methods and associated constants.
macro_rules! members {
    ($($type:ty: $($member:ident)+;)+) => { const _: fn() = || { $($(let _ = <$type>::$member;)+)+ }; };
}

/// The types implement the traits in brackets.
macro_rules! implementations {
    ($([$($traits:tt)+] $($type:ty),+;)+) => {
        $(const _: fn() = || {
            fn implements<T: $($traits)+>() {}
            $(implements::<$type>();)+
        };)+
    };
}

/// Each struct has exactly these fields, and all are public.
macro_rules! structs {
    ($($struct:ident $(($($item:ty),+))? $({ $($field:ident: $type:ty),+ })?;)+) => {
        $(const _: fn() -> $struct = || {
            $struct $(($(crate::any::<$item>()),+))? $({ $($field: crate::any::<$type>()),+ })?
        };)+
    };
}

/// Each struct has at least these public fields.
macro_rules! fields {
    ($($struct:ident { $($field:ident: $type:ty),+ };)+) => {
        $($(const _: fn(&$struct) -> &$type = |value| &value.$field;)+)+
    };
}

/// Each enum has exactly these variants, with exactly these fields.
macro_rules! enums {
    ($($enum:ident { $($variant:ident $(($($item:ty),+))? $({ $($field:ident: $type:ty),+ })?),+ })+) => {
        $(const _: fn($enum) -> $enum = |value| match value {
            $($enum::$variant { .. } => {
                $enum::$variant $(($(crate::any::<$item>()),+))? $({ $($field: crate::any::<$type>()),+ })?
            })+
        };)+
    };
}

/// A type or module has functions that can be called like this. Their futures can be sent to other threads.
macro_rules! functions {
    ($owner:ident:) => {};
    ($owner:ident: async fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty; $($rest:tt)*) => {
        const _: () = {
            fn call($($argument: $type),*) -> impl Future<Output = $output> + Send {
                $owner::$name($($argument),*)
            }
        };
        functions!($owner: $($rest)*);
    };
    ($owner:ident: const fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty; $($rest:tt)*) => {
        const _: () = {
            const fn call($($argument: $type),*) -> $output {
                $owner::$name($($argument),*)
            }
        };
        functions!($owner: $($rest)*);
    };
    ($owner:ident: fn $name:ident($($argument:ident: $type:ty),*) $(-> $output:ty)?; $($rest:tt)*) => {
        const _: () = {
            fn call($($argument: $type),*) $(-> $output)? {
                $owner::$name($($argument),*)
            }
        };
        functions!($owner: $($rest)*);
    };
}
