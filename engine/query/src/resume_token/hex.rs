//! The hexadecimal text of a resume token.

/// Appends bytes as upper-case digits.
pub(super) fn push(text: &mut String, bytes: &[u8]) {
    let digit = |value: u8| char::from(b"0123456789ABCDEF"[usize::from(value)]);
    text.extend(bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
}

/// The digits that are not read yet.
pub(super) struct Reader<'a>(pub(super) &'a str);

impl Reader<'_> {
    /// Removes a big-endian number of so many bytes.
    pub(super) fn take(&mut self, bytes: usize) -> Option<u128> {
        let digits;
        (digits, self.0) = self.0.split_at_checked(2 * bytes)?;
        u128::from_str_radix(digits, 16).ok()
    }
}
