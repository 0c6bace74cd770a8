export default function FirewallPage(_props: { tab?: string }) {
  return null;
}
