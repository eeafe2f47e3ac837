// The API's models and deployments, as far as the console reads them.

/** @import { Approval, Artifact, Whoami } from "../../lib/types.js" */
/**
 * @typedef {{version: number, state: string, goal: string, detail?: string, ready: number, replicas: number, min_replicas?: number,
 *   weight_percent: number, shadow_percent: number, paused: boolean, drifted?: string[], url?: string, user: string, reason?: string,
 *   requested_us: number, runs: string[], validation?: string, last_run?: string, approval?: Approval, framework: string,
 *   gpus?: number, memory_mib?: number, tags: Record<string, string>, steps: {state: string, at_us: number, canary_percent?: number}[],
 *   metric: {needed: string, value?: number, measured?: string}, cpu_milli?: number, access?: string,
 *   service?: {run: {command: string[], gpu_share_milli?: number, launch?: {http?: {health?: string}}}, routing: {llm?: object}}}} Release
 * @typedef {{model: string, tenant: string, production?: number, url?: string, releases: Release[],
 *   rollback?: {from?: number, to?: number}, health?: "healthy" | "degraded" | "down", health_cause?: string,
 *   unhealthy_since_us?: number, access?: string}} Deployment
 * @typedef {{kind?: string, name?: string, dtype?: string, holds?: string, categories?: unknown[], shape?: number[],
 *   columns?: Signature[], fields?: Record<string, Signature | null>, items?: Signature | null}} Signature
 * @typedef {{example?: string, signature?: {inputs?: Signature}, pipeline?: string, task?: string}} Manifest
 * @typedef {{version: number, created_us: number, framework: string, run: string, files: Artifact[], manifest?: Manifest}} ModelVersion
 * @typedef {{name: string, tenant?: string, versions: ModelVersion[], contents_hidden?: boolean}} Model
 * @typedef {{deployment: Deployment, model?: Model, query: URLSearchParams, whoami: Whoami, reload: () => void}} TabProps
 */

export {};
