export default function ReplicationPage() {
  return null;
}
