export default function MigrationProgress(_props: { upid: string }) {
  return null;
}
