/**
 * The reader group whose rights apply to a Kafka group. `_` becomes `.`, as in topic names. Each byte of another character that
 * Pravega forbids becomes `-` and two hex digits, so `my_app:1` is `my.app-3a1`. Only the first 255 characters count.
 */
export function readerGroupOfId(id: string): string {
  const escaped = (text: string): string =>
    Array.from(new TextEncoder().encode(text), (byte) => `-${byte.toString(16).padStart(2, '0')}`).join('')
  return id
    .replaceAll('_', '.')
    .replaceAll(/[^A-Za-z0-9.-]+/g, escaped)
    .slice(0, 255)
}
