export default function NodeShellTab(_props: { node: string }) {
  return null;
}
