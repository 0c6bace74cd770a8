export default function StorageListPage() {
  return null;
}
