//! The trait `Core` has defaults for users' implementations. Ours must write out every method, which Clippy checks only
//! where an attribute asks for it.

use super::source::Source;

const ATTRIBUTE: &str = "#[deny(clippy::missing_trait_methods";

/// Complains about each implementation of `Core` without [`ATTRIBUTE`] in the line above it.
fn check_core_defaults(source: &Source) -> Vec<String> {
    let lines: Vec<&str> = source.text.lines().collect();
    let implements = |line: &usize| lines[line - 1].contains("Core for ");
    let has_attribute = |line: &usize| lines[..line - 1].last().is_some_and(|above| above.contains(ATTRIBUTE));
    let unchecked = source.lines_that_name("Core").filter(implements).filter(|line| !has_attribute(line));
    unchecked.map(|line| format!("{}:{line}: put {ATTRIBUTE})] above this implementation", source.path)).collect()
}

#[test]
fn our_cores_cannot_forget_a_method() {
    let has_attribute = |source: &Source| source.text.contains(ATTRIBUTE) && source.text.contains("impl Core for ");
    assert!(super::all_sources().iter().any(has_attribute), "no implementation of a trait `Core` was found");
    super::tidy(|sources| sources.iter().flat_map(check_core_defaults).collect());
}

#[test]
fn a_core_that_may_use_defaults_is_found() {
    let complaints = |text| check_core_defaults(&Source::new("src/runtime/engine.rs", text)).len();
    assert_eq!(complaints("impl Core for Engine {}"), 1);
    assert_eq!(complaints("#[deny(clippy::missing_trait_methods)]\nimpl Core for Engine {}"), 0);
}
