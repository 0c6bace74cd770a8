import type { Guest } from "@/api";

export default function OptionsTab(_props: { guest: Guest }) {
  return null;
}
