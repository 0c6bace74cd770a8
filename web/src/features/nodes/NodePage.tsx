export default function NodePage(_props: { node: string; tab?: string }) {
  return null;
}
