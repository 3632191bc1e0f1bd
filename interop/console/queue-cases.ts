/** The case of the pages for queues. */
import { deepStrictEqual, rejects } from 'node:assert/strict'
import type { Scene } from './cases.ts'

const ROUTE = 'queues/mail/sending'

export const QUEUES: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  async 'queues: see what is stuck, skip, retry, redrive and delete'({ tab, store, api }) {
    const emails = store.stream<{ to: string; subject: string }>('mail/emails', { key: ({ to }) => to })
    await emails.create({ partitions: 2 })
    const subjects = ['Welcome', 'Your order <img src=x>', 'Your parcel', 'Your invoice']
    await emails.writeAll(subjects.map((subject) => ({ to: 'ada@example.com', subject })))
    const sending = emails.queue('sending', { ordered: true, leaseMs: 600_000 })
    const next = async () => (await sending.receive())[0]!
    const failed = await next()
    await failed.reject({ error: `No such template: ${'welcome'.repeat(20)}` })
    const stuck = await next()
    await stuck.retry({ delayMs: 3_600_000, error: 'The mailbox is full' })

    await tab.go('queues')
    await tab.logIn('ada')
    await tab.see('mail/sending', / ago$/)
    // The age must advance although the queue does not change.
    const [age] = await tab.page.getByText(/ ago$/).allInnerTexts()
    await tab.page.getByText(age!).waitFor({ state: 'detached' })
    await tab.audit('queues')
    await tab.go('streams/mail/emails/queues', 'Transactions')
    await tab.click('Truncate')
    await tab.click('All events', 'radio')
    await tab.see('mail/sending has not finished 4 jobs')
    await tab.click('Cancel')
    await tab.click('mail/sending', 'link')
    await tab.see('The mailbox is full', 'No such template', '<img src=x>', 'Last seen')
    await tab.audit('queue')

    await tab.click('Skip')
    await tab.audit('skip-job')
    await tab.submit('Skip')
    const parcel = await next()
    deepStrictEqual(parcel.value.subject, 'Your parcel')

    // The dialog must not move on to the next oldest job.
    await tab.see('Lease ends')
    await tab.click('Skip')
    await parcel.ack()
    await (await next()).retry({ delayMs: 3_600_000, error: 'Try tomorrow' })
    await tab.see('Try tomorrow')
    await tab.submit('Skip')
    await tab.see(`Job ${parcel.id} was already finished.`)
    await tab.click('Skip')
    await tab.submit('Skip')

    for (const button of [`Retry ${failed.id}`, 'Retry failed jobs']) {
      await tab.click(button)
      await tab.submit('Retry')
      await (await next()).reject({ error: `Failed after ${button}` })
      await tab.see(`Failed after ${button}`)
    }
    await api('PUT', ROUTE, { stream: 'emails', deadLetter: 'mail/unsent' })
    await tab.see('No unfinished jobs')
    await tab.click('Redrive')
    await tab.audit('redrive')
    await tab.submit('Redrive')
    await tab.see('Sent back 1 dead letter.')

    await api('POST', 'streams/mail/unsent/seal', {})
    await (await next()).reject()
    await tab.page.getByRole('alert').waitFor()
    await tab.audit('queue-problem')

    tab.expected = /404/
    await tab.click('Delete')
    await tab.fill({ 'Type sending': 'sending' })
    await tab.submit('Delete')
    await rejects(api('GET', ROUTE), /404/)
  },
}
