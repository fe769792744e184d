fn command() -> clap::Command {
    millpond_cli::command(&super::Millpond)
}

#[test]
fn the_command_line_is_consistent() {
    command().debug_assert();
}

/// All commands with their paths, such as `topic create`.
fn all_commands(command: &clap::Command, path: &str) -> Vec<(String, clap::Command)> {
    let mut all = vec![(path.to_owned(), command.clone())];
    for subcommand in command.get_subcommands().filter(|c| c.get_name() != "help") {
        all.extend(all_commands(subcommand, &format!("{path} {}", subcommand.get_name())));
    }
    all
}

#[test]
fn every_option_has_a_short_help_text() {
    for (path, command) in all_commands(&command(), "millpond") {
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            assert!(
                !help.is_empty() && help.chars().count() <= 140,
                "{path}, {}: `{help}`",
                arg.get_id()
            );
            assert!(
                !help.ends_with('.') && arg.get_long_help().is_none(),
                "{path}, {}: one sentence, without a period",
                arg.get_id()
            );
        }
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        assert!(!about.is_empty() && about.chars().count() <= 100, "{path}: `{about}`");
    }
}

#[test]
fn help_uses_standard_terms_and_fits_a_terminal() {
    const REPLACED: &[&str] = &[
        "anew", "bear", "company", "door", "front", "heed", "home", "homes", "mend", "nobody",
        "rot", "rotten", "seat", "settle", "settled", "somebody", "stretch", "stranger", "told",
        "upkeep", "whoever",
    ];
    let mut root = command().term_width(80);
    root.build();
    for (path, mut command) in all_commands(&root, "millpond") {
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let help = command.render_long_help().to_string();
        for line in help.lines().chain(after.lines()) {
            assert!(line.chars().count() <= 80, "{path}: too long for a terminal: {line}");
            let words = line.split(|c: char| !c.is_alphanumeric()).map(str::to_lowercase);
            // Only a region is a home.
            let is_allowed = |word: &str| path.contains(" region") && word.starts_with("home");
            let replaced: Vec<String> =
                words.filter(|it| REPLACED.contains(&it.as_str()) && !is_allowed(it)).collect();
            assert!(replaced.is_empty(), "{path}: {replaced:?} in: {line}");
        }
    }
}
