import type { Guest } from "@/api";

export default function ConsoleTab(_props: { guest: Guest }) {
  return null;
}
