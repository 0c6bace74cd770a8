export default function MaintenanceButton(_props: { node: string }) {
  return null;
}
