import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { logWarningOf } from './log-settings.ts'

// interop/postgres/log.ts checks the other settings on real servers.
test('log settings: the parameters of pgaudit and of a newer auto_explain get a remedy', () => {
  const explain = { 'auto_explain.log_min_duration': '500', 'auto_explain.log_verbose': 'off' }
  for (const [settings, changes] of [
    [{ 'pgaudit.log_parameter': 'on', log_parameter_max_length: '0' }, ['pgaudit.log_parameter = off']],
    [{ 'pgaudit.log_parameter': 'off' }, undefined],
    [{ ...explain, 'auto_explain.log_parameter_max_length': '-1' }, ['auto_explain.log_min_duration = -1']],
    [{ ...explain, 'auto_explain.log_parameter_max_length': '0' }, undefined],
  ] as const) {
    const warning = logWarningOf({ role: 'app', database: '"My app"', settings })
    deepStrictEqual(warning?.match(/(?<=ALTER ROLE app IN DATABASE "My app" SET )[^;]*/g), changes)
  }
})
