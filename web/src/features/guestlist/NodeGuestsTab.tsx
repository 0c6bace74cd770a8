export default function NodeGuestsTab(_props: { node: string }) {
  return null;
}
