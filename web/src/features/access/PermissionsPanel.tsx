export default function PermissionsPanel(_props: { aclPath: string }) {
  return null;
}
