// Judges the conditions of a resource.
import type { Condition, ResourceStatus } from "../grpc.generated";

/** The conditions that report a fault if they are true. Source: the Gateway API and the Multi-Cluster Services API. */
const NEGATIVE = ["Conflicted", "Conflict", "PartiallyInvalid", "OverlappingTLSConfig"];
/** The conditions that only report progress. */
const NEUTRAL = ["Promoted"];

/** Any other condition is a fault unless it is true, so that a new one is never green by mistake. */
export const isFault = ({ type, status }: Condition) =>
  NEGATIVE.includes(type) ? status === "True" : !NEUTRAL.includes(type) && status !== "True";

export type Verdict = "failing" | "degraded" | "healthy";

export function verdictOf({ conditions, warnings }: ResourceStatus): Verdict {
  if (conditions.some(isFault)) return "failing";
  return warnings.length > 0 ? "degraded" : "healthy";
}

/** The reason of the first fault, or else the number of warnings. */
export function summaryOf({ conditions, warnings }: ResourceStatus): string {
  const fault = conditions.find(isFault);
  if (fault) return fault.reason || fault.type;
  if (warnings.length > 0) return warnings.length === 1 ? "1 warning" : `${warnings.length} warnings`;
  return "Accepted";
}

/** What is wrong, in one message. */
export const firstMessage = ({ conditions, warnings }: ResourceStatus) =>
  conditions.find((condition) => isFault(condition) && condition.message)?.message ?? warnings[0]?.message;
