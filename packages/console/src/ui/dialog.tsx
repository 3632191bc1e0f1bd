import { useMutation } from '@tanstack/react-query'
import { type ComponentProps, type ReactNode, useId, useLayoutEffect, useRef, useState } from 'react'
import { queries } from '../api/http.ts'
import { Button, Field } from './controls.tsx'
import { Notice } from './layout.tsx'

interface DialogProps {
  title: string
  onClose(): void
  /** Escape does not close it. */
  isBusy?: boolean
  children: ReactNode
}

/** A modal dialog, which is open while it is rendered. */
export function Dialog({ title, onClose, isBusy, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null)
  const id = useId()
  useLayoutEffect(() => {
    const dialog = ref.current!
    dialog.showModal()
    // Closing returns the focus to where it was, and removing the element would not.
    return () => dialog.close()
  }, [])
  return (
    <dialog ref={ref} aria-labelledby={id} closedby={isBusy ? 'none' : 'closerequest'} onClose={onClose}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  )
}

interface ActionDialogProps extends Omit<DialogProps, 'children' | 'isBusy'> {
  /** The label of the button that calls `run`. */
  action: string
  danger?: boolean
  disabled?: boolean
  /** Text that the user must type first, for what cannot be undone. */
  confirm?: string
  /** What the action will do. */
  preview?: ReactNode
  /** Returns a short sentence that reports the success. An error is shown in the dialog. */
  run(): Promise<string>
  /** The fields. */
  children?: ReactNode
}

/** A form with a preview. After a success, it closes and every query is loaded again. */
export function ActionDialog(props: ActionDialogProps) {
  const { title, onClose, action, danger, disabled, confirm = '', preview, run, children } = props
  const [typed, setTyped] = useState('')
  const { mutate, error, isPending } = useMutation({
    mutationFn: run,
    onSuccess(report) {
      onClose()
      toast(report)
      // Later, so that a page that `run` has left does not ask for what was deleted.
      setTimeout(() => void queries.invalidateQueries(), 50)
    },
  })
  return (
    <Dialog title={title} isBusy={isPending} onClose={onClose}>
      <form
        className="stack"
        onSubmit={(event) => {
          event.preventDefault()
          mutate()
        }}
      >
        {children}
        {preview && (
          <div className="preview" aria-live="polite">
            <h3>What will happen</h3>
            {preview}
          </div>
        )}
        {confirm && (
          <Field label={`Type ${confirm} to confirm`}>
            <input value={typed} spellCheck={false} onChange={(event) => setTyped(event.target.value)} />
          </Field>
        )}
        {error && <Notice tone="bad">{error.message}</Notice>}
        <footer>
          {/* The server would go on with the action. */}
          <Button disabled={isPending} onClick={onClose}>
            Cancel
          </Button>
          <Button
            type="submit"
            kind={danger ? 'danger' : 'primary'}
            disabled={disabled || isPending || typed !== confirm}
          >
            {action}
          </Button>
        </footer>
      </form>
    </Dialog>
  )
}

interface OpenerProps {
  label: string
  kind?: ComponentProps<typeof Button>['kind']
  onOpen?(): void
  children(close: () => void): ReactNode
}

/** A button that opens a dialog. */
export function Opener({ label, kind, onOpen, children }: OpenerProps) {
  const [isOpen, setOpen] = useState(false)
  return (
    <>
      <Button
        kind={kind}
        onClick={() => {
          onOpen?.()
          setOpen(true)
        }}
      >
        {label}
      </Button>
      {isOpen && children(() => setOpen(false))}
    </>
  )
}

/** Shows a report, and announces it to screen readers. One sentence stays for a few seconds, and more until they are dismissed. */
export function toast(text: string): void {
  const line = Object.assign(document.createElement('p'), { textContent: text })
  const onclick = () => line.remove()
  document.getElementById('toasts')?.replaceChildren(line)
  if (!text.includes('. ')) return void setTimeout(onclick, 4000)
  line.append(
    ' ',
    Object.assign(document.createElement('button'), {
      className: 'button plain',
      textContent: 'Dismiss',
      onclick,
    }),
  )
}
