import type { Guest } from "@/api";

export default function MigrateDialog(_props: { guest: Guest }) {
  return null;
}
