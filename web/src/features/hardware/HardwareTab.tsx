import type { Guest } from "@/api";

export default function HardwareTab(_props: { guest: Guest }) {
  return null;
}
