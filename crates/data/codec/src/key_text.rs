//! The text of a user's key, which an editor may have given invisible characters.
//!
//! Release 0.3 takes a byte order mark, and a CR between two lines, as part of the key. Its data must stay readable, and it must
//! read new data after a rollback. So data is sealed with the text as given, and opened with any form of its visible text.

use zeroize::Zeroizing;

/// A key is not stretched, so it must be too long to guess.
pub(crate) const KEY_MIN: usize = 32;

const BYTE_ORDER_MARK: &str = "\u{feff}";

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct KeyText {
    given: Zeroizing<String>,
    /// The visible text, and then the other forms in which editors save it.
    saved: Vec<Zeroizing<String>>,
}

impl KeyText {
    /// Ignores surrounding blanks. `None` if the rest is shorter than [`KEY_MIN`].
    pub(crate) fn new(text: &str) -> Option<KeyText> {
        let given = Zeroizing::new(text.trim().to_owned());
        if given.len() < KEY_MIN {
            return None;
        }
        // UTF-16 without a byte order mark is valid UTF-8, with a NUL beside each character.
        let stripped = Zeroizing::new(given.replace(['\u{feff}', '\0'], ""));
        let lines: Vec<&str> = stripped.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let visible = Zeroizing::new(lines.join("\n"));
        // A shorter form could be guessed, and objects forged with it.
        if visible.len() < KEY_MIN {
            return Some(KeyText { saved: vec![given.clone()], given });
        }
        let mut saved = vec![visible];
        saved.extend((lines.len() > 1).then(|| Zeroizing::new(lines.join("\r\n"))));
        let marked: Vec<_> =
            saved.iter().map(|form| Zeroizing::new([BYTE_ORDER_MARK, form.as_str()].concat())).collect();
        saved.extend(marked);
        Some(KeyText { given, saved })
    }

    /// The form that seals.
    pub(crate) fn given(&self) -> &[u8] {
        self.given.as_bytes()
    }

    /// The form that all others have in common.
    pub(crate) fn visible(&self) -> &[u8] {
        self.saved[0].as_bytes()
    }

    /// The forms that may have sealed existing data, beginning with the given one.
    pub(crate) fn forms(&self) -> impl Iterator<Item = &[u8]> {
        let others = self.saved.iter().filter(move |form| **form != self.given);
        std::iter::once(&self.given).chain(others).map(|form| form.as_bytes())
    }

    /// Whether it has text that nobody means as part of a key, so that a copy of the key alone is another key. It is part of
    /// the key, because existing data depends on it.
    pub(crate) fn has_stray_text(&self) -> bool {
        self.is_annotated() || self.has_invisible_part()
    }

    /// Whether its visible text does not open what it seals.
    fn has_invisible_part(&self) -> bool {
        let is_invisible = |c: char| {
            (c.is_control() && c != '\n')
                || matches!(c, '\u{a0}' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202f}' | '\u{2060}')
        };
        !self.saved.contains(&self.given) || self.saved[0].contains(is_invisible)
    }

    /// Whether it has a comment or quotes. A `#` that has no blank near it may belong to a generated password.
    fn is_annotated(&self) -> bool {
        let text = self.saved[0].as_str();
        let has_comment =
            text.contains(char::is_whitespace) && text.split_whitespace().any(|word| word.starts_with('#'));
        // Whatever follows a whole key in Base64 or hex on its line is a note.
        let rest = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "+/=_-".contains(c));
        let has_note = text.len() - rest.len() >= KEY_MIN && rest.starts_with(['#', ';', ' ', '\t']);
        let quotes = [('"', '"'), ('\'', '\''), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')];
        has_comment
            || has_note
            || quotes.into_iter().any(|(open, close)| text.starts_with(open) && text.ends_with(close))
    }

    /// What the user must know about its text, as the predicate of a sentence.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        if self.has_stray_text() {
            return Some(
                "has a comment, quotes or invisible characters, so it protects nothing new; they are part of the key \
                 for data that it already protects, so keep a copy of the file itself",
            );
        }
        (self.given != self.saved[0]).then_some(
            "has a byte order mark or CRLF, which release 0.3 takes as part of the key; later releases also \
             accept its visible text, so save it without them once you will not roll back",
        )
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::aead::Aad;

    use crate::volume_key::{derive, nonce};
    use crate::{MasterKeys, RecoveryKey, VolumeKey};

    /// A key of two lines, as from `openssl rand -base64 64`, in the forms that editors save.
    fn forms() -> [String; 4] {
        let lines = ["a".repeat(30), "b".repeat(30)];
        let (lf, crlf) = (lines.join("\n"), lines.join("\r\n"));
        [lf.clone(), format!("\u{feff}{lf}\n"), format!("{crlf}\r\n"), format!("\u{feff}{crlf}")]
    }

    fn key(text: &str) -> RecoveryKey {
        RecoveryKey::new(text).expect("long enough")
    }

    #[test]
    fn each_form_of_a_key_opens_what_any_other_has_sealed() {
        let master = |text: &str| MasterKeys::new([("1", text)]).expect("a key");
        let volume_key = VolumeKey::generate();
        for writer in forms() {
            let (sealed, wrapped) = (key(&writer).seal("root", b"data"), master(&writer).wrap(&volume_key));
            for reader in forms() {
                assert_eq!(key(&reader).open("root", sealed.clone()).as_deref(), Some(&b"data"[..]));
                assert!(key(&reader).has_fingerprint(key(&writer).fingerprint()));
                assert_eq!(key(&reader).tag("label"), key(&writer).tag("label"));
                assert_eq!(master(&reader).unwrap(&wrapped).as_ref(), Ok(&volume_key));
                assert!(master(&reader).overlaps(&master(&writer)));
            }
            let other = key(&writer.replace('a', "c"));
            assert!(
                other.open("root", sealed).is_none() && !other.has_fingerprint(key(&writer).fingerprint())
            );
        }
    }

    #[test]
    fn an_object_is_sealed_with_the_key_as_release_0_3_reads_it() {
        for text in forms().into_iter().chain(["k\0".repeat(32)]) {
            let mut sealed = key(&text).seal("root", b"data");
            let (head, body) = sealed.split_at_mut(24);
            let released = derive(text.trim().as_bytes(), &head[8..], b"holdfast recovery");
            assert!(released.open_in_place(nonce(0), Aad::from("root"), body).is_ok(), "{text:?}");
        }
    }

    #[test]
    fn only_invisible_characters_get_a_warning() {
        assert_eq!(forms().map(|text| key(&text).warning().is_some()), [false, true, true, true]);
        assert_eq!(key(&format!("\r\n{}\r\n\r\n", "k".repeat(32))).warning(), None);
        assert!(key(&"k\0".repeat(32)).warning().is_some_and(|warning| warning.contains("the file itself")));
        let [plain, marked, ..] = forms();
        let master = MasterKeys::new([("1", plain.as_str()), ("2", marked.as_str())]).expect("two keys");
        assert!(
            matches!(&master.warnings()[..], [one] if one.starts_with("master key 2 has a byte order mark"))
        );
    }

    #[test]
    fn stray_text_is_found_and_stays_part_of_the_key() {
        let (plain, volume_key) = ("k".repeat(32), VolumeKey::generate());
        let master = |text: &str| MasterKeys::new([("1", text)]).expect("a key");
        let annotated =
            ["KEY  # January", "KEY\t#1", "# backups\nKEY", "KEY\r\n#old", "\"KEY\"\n", "\u{feff}'KEY'"];
        let invisible =
            ["KEY\n\nKEY", "KEY\n  KEY", "KEY \nKEY", "KEY\0", "KEY\u{200b}", "\u{1b}KEY", "KEY\u{feff}"];
        let noted = ["KEY#1", "KEY // prod", "KEY;prod", "KEY (prod, 2027)"];
        for form in annotated.into_iter().chain(invisible).chain(noted) {
            let text = form.replace("KEY", &plain);
            assert!(key(&text).has_stray_text(), "{form:?}");
            assert_eq!(master(&text).check_current(), Err(crate::KeyError::StrayText(1)));
            let wrapped = master(&text).wrap(&volume_key);
            assert!(master(&text).unwrap(&wrapped).is_ok() && master(&plain).unwrap(&wrapped).is_err());
        }
        for form in ["KEY", "#KEY", "a#KEY", "'KEY", "words and KEY", "KEY\nKEY", "\u{feff}KEY\r\nKEY\r\n"] {
            assert_eq!(master(&form.replace("KEY", &plain)).check_current(), Ok(()), "{form}");
        }
    }

    #[test]
    fn no_form_is_short_enough_to_guess() {
        let text = super::KeyText::new(&format!("k{}", "\0".repeat(40))).expect("long enough");
        assert_eq!(text.forms().count(), 1);
    }
}
