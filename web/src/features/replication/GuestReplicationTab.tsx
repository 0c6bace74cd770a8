import type { Guest } from "@/api";

export default function GuestReplicationTab(_props: { guest: Guest }) {
  return null;
}
