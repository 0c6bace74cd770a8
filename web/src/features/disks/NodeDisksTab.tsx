export default function NodeDisksTab(_props: { node: string }) {
  return null;
}
