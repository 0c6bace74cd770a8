import type { Guest } from "@/api";

export default function HaResourceDialog(_props: { guest: Guest }) {
  return null;
}
