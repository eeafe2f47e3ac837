// What the viewer's role allows. The server decides; pages use this only to leave out actions that it would reject.

/** @import { Whoami } from "./types.js" */

export const ROLES = ["viewer", "member", "tenant-admin", "platform-admin"];

/** @param {Whoami} whoami @param {"viewer" | "member" | "tenant-admin" | "platform-admin"} role */
export const hasRole = (whoami, role) => ROLES.indexOf(whoami.role) >= ROLES.indexOf(role);

/** Whether the viewer has `role` in `tenant`. @param {Whoami} whoami @param {"viewer" | "member" | "tenant-admin"} role @param {string | undefined} tenant */
export function hasRoleIn(whoami, role, tenant) {
  if (hasRole(whoami, "platform-admin")) return true;
  return hasRole(whoami, role) && (whoami.tenants ?? [whoami.tenant]).includes(tenant ?? "");
}

/** Whether the viewer owns something, or administers its tenant. @param {Whoami} whoami @param {{user: string, tenant?: string}} item */
export function canManage(whoami, { user, tenant }) {
  return hasRoleIn(whoami, user === whoami.user ? "member" : "tenant-admin", tenant);
}

/** Whether the viewer sees the costs and audit entries of all tenants. @param {Whoami} whoami */
export const canAudit = (whoami) => whoami.role === "auditor" || hasRole(whoami, "platform-admin");

/** Whether a page has anything for the viewer. @param {Whoami} whoami @param {string} page */
export const canOpen = (whoami, page) => whoami.role !== "auditor" || page === "costs" || page === "audit";
