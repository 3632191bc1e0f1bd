/** Why auto-scaling leaves a segment over its target. Each problem ends when its cause does. */
export type ScalingProblem =
  | {
      readonly code: 'split-refused'
      /** Names the limit or the quota. */
      readonly reason: string
    }
  | {
      readonly code: 'hot-key'
      /** The segment's id, in decimal. */
      readonly segment: string
      readonly range: { readonly low: number; readonly high: number }
      /** The segment's load and its target, as in `1,200 events/s, target 100`. */
      readonly load: string
      /** Absent if the stream stores no keys. Show it only to callers with `read`, and never log it. */
      readonly key?: string
    }
