//! Long-lived byte strings without unused capacity. Shrinking a vector is not
//! enough: the allocator keeps an allocation that is more than half full, so one
//! byte above a power of two would occupy the next one. Bytes are written into a
//! buffer of the thread and copied into an allocation of their exact size.

use std::cell::Cell;

use bytes::Bytes;

/// Capacity up to which the buffer of a thread is kept; a larger one is freed.
const BUFFER_MAX: usize = 64 * 1024;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The bytes that `write` appends to an empty buffer.
pub(crate) fn bytes<E>(write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<Bytes, E> {
    // `write` may call this function again. It then finds no buffer and allocates another one.
    let mut buffer = BUFFER.take();
    buffer.clear();
    write(&mut buffer)?;
    let bytes = Bytes::copy_from_slice(&buffer);

    if buffer.capacity() <= BUFFER_MAX {
        BUFFER.set(buffer);
    }

    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    #[test]
    fn calls_can_be_nested() {
        let outer = bytes(|out| {
            out.extend_from_slice(b"a longer text");

            let inner = bytes(|out| {
                assert!(out.is_empty());
                out.push(b'x');
                Ok::<_, Infallible>(())
            })?;

            out.extend_from_slice(&inner);
            Ok::<_, Infallible>(())
        });

        assert_eq!(outer, Ok(Bytes::from_static(b"a longer textx")));
        assert_eq!(bytes(|_| Err(3)), Err(3));
        assert_eq!(bytes(|_| Ok::<_, Infallible>(())), Ok(Bytes::new()));
    }

    #[test]
    fn a_large_buffer_is_freed() {
        let large = bytes(|out| {
            out.resize(2 * BUFFER_MAX, 0);
            Ok::<_, Infallible>(())
        });

        assert_eq!(large.map(|bytes| bytes.len()), Ok(2 * BUFFER_MAX));
        assert!(BUFFER.take().capacity() <= BUFFER_MAX);
    }
}
