import { useGet, useMay } from '../../api/hooks.ts'
import type { StreamInfo } from '../../api/types.ts'
import { Loaded, Page, streamHref, Tabs } from '../../ui/index.ts'
import { TABS } from './tabs.tsx'

export function StreamPage({ name, tab }: { name: string; tab?: string }) {
  const info = useGet<StreamInfo>(`streams/${name}`, {}, { everyMs: 5000 })
  const may = useMay(name)
  const Content = TABS.find(({ path }) => path === tab)?.Content
  const tabs = TABS.filter(({ needs }) => may[needs]).map(({ label, path }) => ({
    label,
    href: streamHref(name, path),
  }))
  return (
    <Page title={name} parent={{ label: 'Streams', href: '#/streams' }}>
      <Tabs tabs={tabs} current={streamHref(name, tab)} />
      <Loaded query={info}>{(stream) => Content && <Content stream={stream} />}</Loaded>
    </Page>
  )
}
