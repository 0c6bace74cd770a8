import { Select, Text } from "@mantine/core";
import type { ReactNode } from "react";

import { type NodeStorage, useResources } from "@/api";
import type { useFiles } from "@/features/hardware/choices";
import { t } from "@/i18n";
import { type Choice, ErrorNotice, href, Notice, TextLink } from "@/ui";

import type { Catalog } from "./images";

type Files = ReturnType<typeof useFiles>;

interface Props {
  catalog: Catalog;
  /** Files on storages, by the title of their group. */
  stored: Record<string, Files>;
  value: string;
  onChange: (value: string | null) => void;
  error: ReactNode;
  "data-path": string;
}

/** Explains how to add an image to a storage, or why that is not possible. */
function OwnImageHint({ storage }: { storage: NodeStorage | undefined }) {
  const seesStorage = useResources().storages.length > 0;
  if (storage) {
    return (
      <>
        {t("To use your own image, upload it to a storage.")}{" "}
        <TextLink to={href.storage(storage.storage, storage.shared ? undefined : storage.node)}>
          {t("Open storage {{storage}}", { storage: storage.storage })}
        </TextLink>
      </>
    );
  }
  return seesStorage
    ? t("To use your own image, you need the privilege Datastore.Audit on a storage that allows this content.")
    : t("To use an image on a storage, you need the privilege Datastore.Audit on it.");
}

/** One list of the catalog's images and of the files on storages. */
export function ImageField({ catalog, stored, value, ...input }: Props) {
  const lists = Object.values(stored);
  const plain = (all: Choice[]) => all.map((one) => ({ value: one.value, label: one.label }));
  const groups = [
    { group: t("Catalog"), items: plain(catalog.images) },
    ...Object.entries(stored).map(([group, { files }]) => ({ group, items: plain(files) })),
  ].filter(({ items }) => items.length > 0);
  const loading = catalog.loading || lists.some((list) => list.loading);
  const failure = catalog.error ?? lists.find((list) => list.error)?.error;
  const hint = <OwnImageHint storage={lists.flatMap((list) => list.storages)[0]} />;
  const noFiles = !loading && !failure && lists.every(({ files }) => files.length === 0);
  return (
    <>
      <Select
        label={t("Image")}
        placeholder={loading ? t("Loading") : t("Select an image")}
        searchable
        allowDeselect={false}
        nothingFoundMessage={groups.length > 0 && t("Nothing matches your search.")}
        data={groups}
        {...input}
        value={value || null}
      />
      {failure && <ErrorNotice title={t("Cannot list all images")} error={failure} />}
      {noFiles && groups.length === 0 && <Notice title={t("No images yet")}>{hint}</Notice>}
      {noFiles && groups.length > 0 && (
        <Text size="xs" c="dimmed">
          {hint}
        </Text>
      )}
    </>
  );
}
