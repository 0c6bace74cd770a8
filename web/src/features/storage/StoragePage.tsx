export default function StoragePage(_props: { storage: string; tab?: string }) {
  return null;
}
