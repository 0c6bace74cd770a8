import type { Guest } from "@/api";

export default function GuestHaTab(_props: { guest: Guest }) {
  return null;
}
