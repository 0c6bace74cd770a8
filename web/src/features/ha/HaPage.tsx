export default function HaPage(_props: { tab?: string }) {
  return null;
}
