//! Reads and changes Markdown pages without reformatting them.

use std::ops::Range;

use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};

/// Parses with the extensions of GitHub that the pages use.
pub(crate) fn parse(text: &str) -> Parser<'_> {
    Parser::new_ext(text, Options::ENABLE_TABLES | Options::ENABLE_STRIKETHROUGH | Options::ENABLE_TASKLISTS)
}

/// Returns the places of the targets of all links and pictures, in order.
pub(crate) fn targets(text: &str) -> Vec<Range<usize>> {
    let events = parse(text).into_offset_iter();
    let definitions = events.reference_definitions().iter();
    let mut links: Vec<_> = definitions.map(|(_, link)| (link.span.clone(), link.dest.to_string())).collect();
    for (event, span) in events {
        if let Event::Start(Tag::Link { dest_url, id, .. } | Tag::Image { dest_url, id, .. }) = event
            && id.is_empty()
        {
            links.push((span, dest_url.to_string()));
        }
    }
    let place = |(span, target): (Range<usize>, String)| {
        let start = span.start + text[span].rfind(&target)?;
        Some(start..start + target.len())
    };
    let mut places: Vec<_> = links.into_iter().filter_map(place).collect();
    places.sort_by_key(|place| place.start);
    places.dedup();
    places
}

/// Replaces the targets for which `change` returns a new one.
pub(crate) fn change_targets(text: &str, change: impl Fn(&str) -> Option<String>) -> String {
    let mut changed = text.to_owned();
    for place in targets(text).into_iter().rev() {
        if let Some(target) = change(&text[place.clone()]) {
            changed.replace_range(place, &target);
        }
    }
    changed
}

/// Returns the text of the first heading, without markup.
pub(crate) fn title(text: &str) -> Option<String> {
    let mut events = parse(text);
    events.find(|event| matches!(event, Event::Start(Tag::Heading { .. })))?;
    Some(heading_text(events))
}

/// Returns the text up to the end of a heading.
pub(crate) fn heading_text<'a>(events: impl Iterator<Item = Event<'a>>) -> String {
    let mut text = String::new();
    for event in events.take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_)))) {
        if let Event::Text(part) | Event::Code(part) = event {
            text.push_str(&part);
        }
    }
    text
}

/// Returns the title and introduction of a lesson or puzzle. Its script and sections give the solution away.
pub(crate) fn introduction(text: &str) -> &str {
    let ends_it = |(event, span): &(Event, Range<usize>)| match event {
        Event::Start(Tag::CodeBlock(_)) => text[span.clone()].starts_with("```begin"),
        Event::Start(Tag::Heading { level, .. }) => *level != HeadingLevel::H1,
        _ => false,
    };
    parse(text).into_offset_iter().find(ends_it).map_or(text, |(_, span)| &text[..span.start])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_targets_of_links_change() {
        let text = "[a](a) [![b](b)](c) `[d](d)` [e][f]\n\n```\n[g](g)\n```\n\n[f]: h\n";
        let expected = "[a](A) [![b](B)](C) `[d](d)` [e][f]\n\n```\n[g](g)\n```\n\n[f]: H\n";
        assert_eq!(change_targets(text, |target| Some(target.to_uppercase())), expected);
    }

    #[test]
    fn an_introduction_ends_before_the_script_or_the_first_section() {
        let start = "# Why `x`?\n\nText.\n\n```text\nshown\n```\n\n";
        assert_eq!(introduction(&format!("{start}```begin consensus\nbug b\n```\n")), start);
        assert_eq!(introduction(&format!("{start}## Predict\n\n- [x] x\n")), start);
        assert_eq!(title(start).unwrap(), "Why x?");
    }
}
