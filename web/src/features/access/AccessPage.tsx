export default function AccessPage(_props: { tab?: string }) {
  return null;
}
