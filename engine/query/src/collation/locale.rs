//! MongoDB's names of locales, such as `de@collation=phonebook`.

use icu_collator::CollatorPreferences;
use icu_locale_core::Locale;

use crate::{Error, Result};

/// Locales that use the root order of Unicode.
const ROOT_ORDER: &str = "ca de de_AT en en_US fr fr_CA ga id it lb ms nl pt sw zu";
/// Locales with rules of their own.
const TAILORED: &str = "af am ar as az be bg bn bo bs bs_Cyrl chr cs cy da dsb dz ee el \
    en_US_POSIX eo es et fa fa_AF fi fil fo gl gu ha haw he hi hr hsb hu hy ig is ja ka kk kl km \
    kn ko kok ky lkt ln lo lt lv mk ml mn mr mt my nb ne nn om or pa pl ps ro ru se si sk sl smn \
    sq sr sr_Latn sv ta te th to tr ug uk ur vi wae yi yo zh zh_Hant";
/// Variants: MongoDB's name, the name in BCP 47, and the locales that have the variant.
const VARIANTS: &[(&str, &str, &str)] = &[
    ("compat", "compat", "ar"),
    ("dictionary", "dict", "si"),
    ("eor", "eor", "de"),
    ("phonebook", "phonebk", "de de_AT"),
    ("pinyin", "pinyin", "zh zh_Hant"),
    ("stroke", "stroke", "zh zh_Hant"),
    ("traditional", "trad", "bn es fi kn vi"),
    ("unihan", "unihan", "ja ko zh zh_Hant"),
    ("zhuyin", "zhuyin", "zh zh_Hant"),
];

/// Returns what selects the rules of a locale. `backwards` compares accents from the end.
pub(super) fn preferences(name: &str, backwards: bool) -> Result<CollatorPreferences> {
    let unknown = || Error::bad_value(format!("the collation locale '{name}' is not supported"));
    let tag = language_tag(name).ok_or_else(unknown)?;
    // ICU4X has no such option, but Canadian French differs from the root order in nothing else.
    let tag = match (lists(ROOT_ORDER, name), backwards) {
        (true, true) => "fr-CA",
        (true, false) => "und",
        (false, false) => &tag,
        (false, true) => return Err(Error::unsupported(format!("'backwards' in locale '{name}'"))),
    };
    Ok(Locale::try_from_str(tag).map_err(|_| unknown())?.into())
}

fn language_tag(name: &str) -> Option<String> {
    let Some((base, variant)) = name.split_once("@collation=") else {
        return (lists(ROOT_ORDER, name) || lists(TAILORED, name)).then(|| name.replace('_', "-"));
    };
    let (_, keyword, locales) = VARIANTS.iter().find(|(known, ..)| *known == variant)?;
    lists(locales, base).then(|| format!("{}-u-co-{keyword}", base.replace('_', "-")))
}

fn lists(locales: &str, name: &str) -> bool {
    locales.split(' ').any(|locale| locale == name)
}
