/** The bytes of an event, a record or a table entry. */
import { useMemo, useState } from 'react'
import { Badge, Button, Choice, format, toast } from '../../ui/index.ts'
import { hexDump, indented, kindOf, summaryOf, textOf } from './bytes.ts'
import type { Decoded } from './sources.ts'
import './events.css'

/** More would take long to lay out. */
export const SHOWN_BYTES = 64 * 1024
const HEX_BYTES = 8 * 1024

interface ValueProps {
  /** The value, or its start. */
  bytes: Uint8Array
  size: number
  /** The value as its schema decodes it. */
  json?: string
  /** Of the downloaded file, without an extension. */
  name: string
  whole(): Promise<Uint8Array<ArrayBuffer>>
}

export function ValueView({ bytes, size, json, name, whole }: ValueProps) {
  const start = useMemo(() => bytes.subarray(0, SHOWN_BYTES), [bytes])
  const kind = useMemo(() => kindOf(start, start.length < size), [start, size])
  const [chosen, setView] = useState<string>()
  const view = chosen ?? (json !== undefined ? 'decoded' : kind === 'binary' ? 'hex' : kind)
  const shown = view === 'hex' ? start.subarray(0, HEX_BYTES) : start
  const text = useMemo(() => {
    if (view === 'decoded') return indented(json!.slice(0, SHOWN_BYTES))
    if (view === 'hex') return hexDump(start.subarray(0, HEX_BYTES), innerWidth < 760 ? 8 : 16)
    return view === 'json' ? indented(textOf(start)) : textOf(start)
  }, [start, view, json])
  const download = async () => {
    // The type and the extension keep a browser from opening the file as a page.
    const href = URL.createObjectURL(new Blob([await whole()], { type: 'application/octet-stream' }))
    const extension = { json: 'json', text: 'txt', binary: 'bin' }[kind]
    Object.assign(document.createElement('a'), { href, download: `${name}.${extension}` }).click()
    setTimeout(() => URL.revokeObjectURL(href), 10_000)
  }
  const options: Record<string, string> = {
    ...(json !== undefined && { decoded: 'Decoded' }),
    ...(kind === 'json' && { json: 'JSON' }),
    text: 'Text',
    hex: 'Hex',
  }
  return (
    <>
      <div className="row spread">
        <Choice label="View" options={options} value={view} onChange={setView} />
        <Button onClick={() => void download().catch((error: Error) => toast(error.message))}>
          Download
        </Button>
      </div>
      <pre className={`value-view ${view}`} role="group" aria-label="Value" tabIndex={0}>
        {text}
      </pre>
      {view === 'decoded' && json!.length > SHOWN_BYTES && (
        <p className="muted">These are the first {format.count(SHOWN_BYTES)} characters.</p>
      )}
      {view !== 'decoded' && shown.length < size && (
        <p className="muted">
          These are the first {format.bytes(shown.length)} of {format.bytes(size)}. The download has all.
        </p>
      )}
    </>
  )
}

interface ValueButtonProps {
  bytes: Uint8Array
  decoded?: Decoded
  note?: string
  onClick(): void
}

/** One line that opens the value. `note` replaces the bytes. */
export function ValueButton({ bytes, decoded, note, onClick }: ValueButtonProps) {
  const [summary, isBinary] = useMemo(
    () => [summaryOf(bytes), kindOf(bytes.subarray(0, 240), true) === 'binary'],
    [bytes],
  )
  const badge = note ?? (isBinary ? 'Binary' : summary.trim() === '' ? 'Blank' : undefined)
  return (
    <button type="button" className="value-line mono" onClick={onClick}>
      {decoded ? <Badge>Schema {decoded.schemaId}</Badge> : badge && <Badge>{badge}</Badge>}
      {decoded?.json.slice(0, 240) ?? summary}
    </button>
  )
}
