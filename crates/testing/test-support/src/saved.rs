//! The ways in which editors and shells save a text file.

/// The bytes of `text` in each way, with its name. The first is `text` itself.
pub fn ways(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let crlf = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    vec![
        ("plain", text.into()),
        ("blank lines", format!("\n{}\n", text.replace('\n', "\n\n")).into()),
        ("byte order mark", format!("\u{feff}{text}").into()),
        ("UTF-16LE", marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", marked.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("UTF-16LE without a mark", text.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("CRLF", crlf.into()),
        ("byte order mark and CRLF", marked.into()),
    ]
}
