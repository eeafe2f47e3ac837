// The fields of API responses that the console reads, as docs/reference/http.md describes them.

/**
 * @typedef {{message: string, code?: string, hint?: string, allowed?: string}} ErrorBody
 * @typedef {{kind: string, tenant: string, subject: string, owner: string, message: string, hint: string}} Alert
 * @typedef {{user: string, tenant: string, role: string, currency: string, server_version: string,
 *   simulated: boolean, tenants?: string[], sample_data?: boolean, memberships?: {tenant: string, role: string}[]}} Whoami
 * @typedef {{device: string, index: number, memory_mib: number, model: string, share_milli: number}} Grant
 * @typedef {{node: string, state: string, devices: Grant[], enforcement?: string}} Member
 * @typedef {{number: number, state: string, placed_us: number, started_us?: number, ended_us?: number, end?: string,
 *   end_kind?: string, checkpointed_us?: number, pool?: string, members: Member[]}} Attempt
 * @typedef {{name: string, command: string[], pool?: string, gpus?: number, gpu_share_milli?: number, nodes?: number,
 *   gpu_model?: string, priority?: number, image?: string, model?: string, tags?: Record<string, string>,
 *   time_limit_ms?: number, total_time_limit_ms?: number, working_folder?: string, after?: string[]}} RunSpec
 * @typedef {{id: string, state: string, detail?: string, user: string, tenant: string, spec: RunSpec,
 *   submitted_us: number, started_us?: number, ended_us?: number, exit_code?: number, cost_micro: number,
 *   gpu_us: number, currency: string, simulated: boolean, attempts: Attempt[],
 *   element?: {array: string, index: number, size: number, parameters?: Record<string, unknown>, stopped_early?: boolean},
 *   added_tags?: Record<string, string>, note?: string,
 *   hold?: {by: string, reason?: string, at_us: number, release_role: "member" | "tenant-admin" | "platform-admin"},
 *   idle?: {since_us: number, cost_micro: number, stop_at_us?: number}}} RunView
 * @typedef {number | string} Value
 * @typedef {{value: Value, step: number, count: number}} MetricLatest
 * @typedef {{path: string, sha256: string, size_bytes: number}} Artifact
 * @typedef {{run: string, name: string, user: string, status: string, started_us: number, ended_us?: number,
 *   params: Record<string, unknown>, metrics: Record<string, MetricLatest>, tags: Record<string, string>,
 *   artifacts: Artifact[], models: {name: string, version: number, created_us: number}[], error?: string, parent?: string,
 *   note?: string, progress?: {done: number, total: number}}} TrackedRun
 * @typedef {{step: number, time_us: number, value: Value}} Point
 * @typedef {{id: string, index: number, model: string, memory_mib: number, memory_allocated_mib: number,
 *   memory_used_mib?: number, runs: string[], share_allocated_milli: number, utilization_percent?: number,
 *   unknown?: boolean, withheld?: boolean}} Device
 * @typedef {{device?: string, device_index?: number, name: string, response: string, since_us: number,
 *   words: string}} Fault
 * @typedef {{name: string, pool: string, state: string, reason?: string, devices: Device[], faults?: Fault[],
 *   heard_ago_ms?: number, off_platform?: string[], runs: string[], simulated: boolean, cpu_milli: number,
 *   cpu_reserved_milli: number, memory_mib: number, memory_reserved_mib: number, agent_version: string,
 *   driver_version?: string, rack?: string, drain_deadline_us?: number,
 *   reservations?: {name: string, active: boolean, devices: number[], description: string}[]}} NodeView
 * @typedef {{model: string, version: number, state: string, user: string, digest: string, needed_for: string[],
 *   expires_us: number, reason?: string, by?: string}} Approval
 * @typedef {{time_zone: string, offsets: {from_us: number, seconds: number}[]}} TimeZone
 * @typedef {{key: string, cost_micro: number, gpu_us: number, runs: number}} CostRow
 * @typedef {{by: string, currency: string, rows: CostRow[], total: CostRow, since_us: number, until_us: number,
 *   simulated: boolean, node_overhead?: CostRow}} CostReport
 * @typedef {{name: string, amount_micro: number, spent_micro: number, projected_micro?: number, currency: string,
 *   period: string, period_end_us?: number, state: string, stop: boolean, stop_production?: boolean,
 *   stops_deployments?: string[], tenant?: string,
 *   tag?: {key: string, value: string}, reached_us?: number, warn_at_percent: number,
 *   user?: string, user_tenant?: string, token?: string}} Budget
 * @typedef {{tenant: string, pool: string, model?: string, gpu_milli?: number, limit_milli?: number,
 *   used_milli: number, borrowed_milli: number, lent_milli: number, waiting_milli: number}} Quota
 * @typedef {{name: string, parent?: string, live_runs: number, quotas: Quota[], weight?: number}} Tenant
 * @typedef {{sequence: number, at_us: number, actor: string, action: string, subject: string,
 *   detail: string}} AuditEntry
 */

export {};
