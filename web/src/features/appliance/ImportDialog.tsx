import { useState } from "react";

import { path, useGet } from "@/api";
import { t } from "@/i18n";
import { Dialog, ErrorNotice, Loading } from "@/ui";

import { ImportForm, type Source } from "./ImportForm";
import type { Metadata } from "./metadata";

/** Creates a guest from an OVA or OVF file on a storage. */
export default function ImportDialog({ source }: { source: Source }) {
  const query = useGet<Metadata>(
    path`/nodes/${source.node}/storage/${source.storage}/import-metadata`,
    { volume: source.volid },
    { poll: false, live: false },
  );
  const title = t("Import {{name}}", { name: source.volid.replace(/^.*\//, "") });
  // A cached response may describe an earlier file of the same name, and a later one must not reset the form.
  const [metadata, setMetadata] = useState<Metadata>();
  if (!metadata && query.isSuccess && !query.isFetching) setMetadata(query.data);
  if (metadata) return <ImportForm {...{ title, source, metadata }} />;
  return (
    <Dialog title={title} size="lg">
      {query.isFetching || !query.error ? (
        <Loading />
      ) : (
        <ErrorNotice title={t("Cannot read the appliance")} error={query.error} onRetry={() => void query.refetch()} />
      )}
    </Dialog>
  );
}
