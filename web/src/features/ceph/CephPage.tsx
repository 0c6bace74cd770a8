export default function CephPage(_props: { tab?: string }) {
  return null;
}
