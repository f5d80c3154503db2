//! Tests the list of models.

use model::catalog::{named, with_deep};

#[test]
fn names_are_unique_and_found() {
    for model in with_deep() {
        assert_eq!(named(model.name), Some(model));
    }
    assert_eq!(named("consensu"), None);
}

#[test]
fn the_catalog_page_describes_every_model() {
    for model in with_deep() {
        let row = format!("\n| `{}` |", model.name);
        assert!(include_str!("../../catalog.md").contains(&row), "model/catalog.md lacks {}", model.name);
    }
}

#[test]
fn the_name_of_a_removed_model_finds_its_successor() {
    assert_eq!(named("replaced-leader").unwrap().name, "wide-leaders");
}
