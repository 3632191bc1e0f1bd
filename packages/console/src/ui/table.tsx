import type { UseQueryResult } from '@tanstack/react-query'
import { type ReactNode, useState } from 'react'
import type { Listed } from '../api/types.ts'
import { Button } from './controls.tsx'
import { count } from './format.ts'
import { Loaded } from './layout.tsx'
import { useParam } from './route.ts'

export interface Column<Row> {
  readonly label: string
  readonly cell: (row: Row) => ReactNode
  /** Aligned to the right, and sorted in descending order. */
  readonly numeric?: boolean
  /** Hidden on a phone. */
  readonly wide?: boolean
  /** What `onSort` gets when the heading is clicked. */
  readonly sort?: string
}

interface TableProps<Row> {
  /** For screen readers. */
  label: string
  columns: readonly Column<Row>[]
  rows: readonly Row[]
  rowKey(row: Row): string | number
  sort?: string
  onSort?(sort: string): void
  /** Shown instead of a table without rows. */
  empty?: ReactNode
}

export function Table<Row>({ label, columns, rows, rowKey, sort, onSort, empty }: TableProps<Row>) {
  if (rows.length === 0 && empty) return empty
  const classOf = ({ numeric, wide }: Column<Row>) => `${numeric ? 'numeric' : ''} ${wide ? 'wide' : ''}`
  const orderOf = (column: Column<Row>) => (column.numeric ? 'descending' : 'ascending')
  return (
    <div className="table" role="group" aria-label={label} tabIndex={0}>
      <table>
        <thead>
          <tr>
            {columns.map((column) => (
              <th
                key={column.label}
                className={classOf(column)}
                aria-sort={sort && column.sort === sort ? orderOf(column) : undefined}
              >
                {onSort && column.sort ? (
                  <button type="button" onClick={() => onSort(column.sort!)}>
                    {column.label}
                  </button>
                ) : (
                  column.label
                )}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map((column) => (
                <td key={column.label} className={classOf(column)}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  )
}

interface PagerProps {
  /** There are more rows than `total`. */
  isPartial?: boolean | undefined
  offset: number
  limit: number
  total: number
  onChange(offset: number): void
}

/** Shows nothing if there is only one page. */
export function Pager({ offset, limit, total, isPartial, onChange }: PagerProps) {
  if (offset === 0 && total <= limit) return null
  return (
    <footer>
      <span className="muted">
        {count(Math.min(offset + 1, total))}–{count(Math.min(offset + limit, total))}
        {!isPartial && ` of ${count(total)}`}
      </span>
      <div className="row">
        <Button disabled={offset === 0} onClick={() => onChange(Math.max(0, offset - limit))}>
          Previous
        </Button>
        <Button disabled={offset + limit >= total} onClick={() => onChange(offset + limit)}>
          Next
        </Button>
      </div>
    </footer>
  )
}

/** A table that has all its rows, and shows 50 at a time. */
export function PagedTable<Row>({ rows, limit = 50, ...rest }: TableProps<Row> & { limit?: number }) {
  const [wanted, setOffset] = useState(0)
  const offset = wanted < rows.length ? wanted : 0
  return (
    <>
      <Table rows={rows.slice(offset, offset + limit)} {...rest} />
      <Pager offset={offset} limit={limit} total={rows.length} onChange={setOffset} />
    </>
  )
}

interface CursorTableProps<Row> extends Omit<TableProps<Row>, 'rows'> {
  list: UseQueryResult<Listed<Row>>
  /** Default: the items of the list. */
  rows?: readonly Row[]
}

/** One page of a list that can only be continued, and has no total. Its cursor is the parameter `after`. */
export function CursorTable<Row>({ list, ...rest }: CursorTableProps<Row>) {
  const [after, setAfter] = useParam('after', '')
  return (
    <Loaded query={list}>
      {({ items, next }) => (
        <>
          <Table rows={items} {...rest} />
          {(after !== '' || next !== undefined) && (
            <footer>
              <Button disabled={after === ''} onClick={() => setAfter('')}>
                First page
              </Button>
              <Button disabled={next === undefined} onClick={() => setAfter(next!)}>
                Next
              </Button>
            </footer>
          )}
        </>
      )}
    </Loaded>
  )
}
