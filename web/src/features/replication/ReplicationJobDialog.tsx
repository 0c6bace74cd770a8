import type { Guest } from "@/api";

export default function ReplicationJobDialog(_props: { guest: Guest }) {
  return null;
}
