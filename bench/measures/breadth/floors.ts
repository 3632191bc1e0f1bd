/** The least work that a feature could take, done by Node, SQLite and DuckDB. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { runPython } from '../../../interop/recipes/dataframes.ts'
import { CALLERS, csvOf, type Row, type Setting } from './row.ts'

export const PARSE = 'JSON.parse'
export const SQLITE_PUT = 'SQLite, 100 rows a commit'
export const SQLITE_GET = 'SQLite, one row by its key'
export const DUCKDB = "DuckDB's CSV reader"

function newDatabase({ directory, name }: Setting): DatabaseSync {
  const database = new DatabaseSync(join(directory, `${name.replace('/', '-')}.db`))
  database.exec(
    'PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL; CREATE TABLE films (key TEXT PRIMARY KEY, value TEXT)',
  )
  return database
}

function insertAll(database: DatabaseSync, { films }: Setting): void {
  const insert = database.prepare('INSERT OR REPLACE INTO films VALUES (?, ?)')
  for (let first = 0; first < films.length; first += CALLERS) {
    database.exec('BEGIN')
    for (const film of films.slice(first, first + CALLERS)) insert.run(`${film.id}`, JSON.stringify(film))
    database.exec('COMMIT')
  }
}

export const FLOORS: readonly Row[] = [
  {
    name: PARSE,
    prepare({ films }) {
      const texts = films.map((film) => JSON.stringify(film))
      return () => {
        for (const text of texts) JSON.parse(text)
      }
    },
  },
  {
    name: SQLITE_PUT,
    share: 0.5,
    prepare: (setting) => () => {
      using database = newDatabase(setting)
      insertAll(database, setting)
    },
  },
  {
    name: SQLITE_GET,
    share: 0.5,
    prepare(setting) {
      const database = newDatabase(setting)
      insertAll(database, setting)
      const select = database.prepare('SELECT value FROM films WHERE key = ?')
      return () => {
        for (const { id } of setting.films) JSON.parse(select.get(`${id}`)!['value'] as string)
        database.close()
      }
    },
  },
  {
    name: DUCKDB,
    prepare({ directory, films }) {
      writeFileSync(join(directory, 'films.csv'), csvOf(films))
      const program = `import time
start = time.process_time()
duckdb.sql("CREATE TABLE films AS FROM read_csv('films.csv')")
print(time.process_time() - start)`
      return async () => Number(await runPython(program, directory))
    },
  },
]
