//! Decodes the values of a Bind message for the audit record.

use writ_audit::BindValueRef;
use writ_enforcement::BindValues;

use crate::wire::binary;
use crate::wire::frame::{self, BindParameters};

impl BindValues for BindParameters<'_> {
    #[inline]
    fn as_bytes(&self) -> &[u8] {
        self.tail
    }

    fn count(&self) -> u32 {
        frame::for_each_bind_value(self.tail, |_, _| {}).unwrap_or(0)
    }

    #[inline]
    fn for_each(&self, mut visit: impl FnMut(BindValueRef<'_>)) {
        let mut index = 0;
        frame::for_each_bind_value(self.tail, |binary, value| {
            let readable = match value {
                Some(bytes) if binary => binary::to_text(self.type_at(index), bytes),
                _ => None,
            };
            index += 1;

            let value = match value {
                None => BindValueRef::Null,
                Some(bytes) if binary => match &readable {
                    Some(text) => BindValueRef::Text(text),
                    None => BindValueRef::Binary(bytes),
                },
                Some(bytes) => match std::str::from_utf8(bytes) {
                    Ok(text) => BindValueRef::Text(text),
                    Err(_) => BindValueRef::Binary(bytes),
                },
            };
            visit(value);
        });
    }
}
