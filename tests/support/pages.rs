//! Compares generated pages of the manual with their committed text.

/// Fails unless the page, given from the repository's root, has this text. With
/// `MINISTRY_UPDATE_DOCS`, writes it first.
pub fn assert_current(page: &str, text: &str) {
    let path = crate::root().join(page);
    if std::env::var_os("MINISTRY_UPDATE_DOCS").is_some() {
        std::fs::write(&path, text).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(written == text, "{page} is out of date: run this test with MINISTRY_UPDATE_DOCS=1");
}
