import type { Guest } from "@/api";

export default function CloudInitTab(_props: { guest: Guest }) {
  return null;
}
