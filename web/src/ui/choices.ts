import { type Guest, guestLabel } from "@/api";

export interface Choice {
  value: string;
  label: string;
}

/** Choices from labels by value. */
export function choices(labels: Record<string, string>): Choice[] {
  return Object.entries(labels).map(([value, label]) => ({ value, label }));
}

export function plainChoices(values: string[]): Choice[] {
  return values.map((value) => ({ value, label: value }));
}

/** Adds the current value if the list lacks it, so that a select does not show another value in its place. */
export function withCurrent(list: Choice[], value: string): Choice[] {
  return list.some((choice) => choice.value === value) ? list : [{ value, label: value }, ...list];
}

export function labelOf(labels: Record<string, string>, value: string): string {
  return labels[value] ?? value;
}

/** The user's choice if it is still available, and otherwise the first. */
export function pick(wanted: string | undefined, offered: string[]): string {
  return wanted !== undefined && offered.includes(wanted) ? wanted : (offered[0] ?? "");
}

export function guestChoices(guests: Guest[]): Choice[] {
  return guests.map((guest) => ({ value: String(guest.vmid), label: guestLabel(guest) }));
}
