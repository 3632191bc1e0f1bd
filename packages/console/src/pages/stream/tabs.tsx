import type { ComponentType } from 'react'
import type { StreamInfo } from '../../api/types.ts'

interface Tab {
  /** The last part of the route. */
  readonly path: string
  readonly label: string
  /** The permission on the stream without which the tab is not offered. */
  readonly needs: 'describe' | 'read' | 'write' | 'update'
  readonly Content: ComponentType<{ stream: StreamInfo }>
}

/** The tabs of a stream after its overview. */
export const TABS: readonly Tab[] = []
