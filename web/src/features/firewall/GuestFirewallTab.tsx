import type { Guest } from "@/api";

export default function GuestFirewallTab(_props: { guest: Guest }) {
  return null;
}
