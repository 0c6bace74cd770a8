// The images that a new guest can start from: those of the catalog, and files on storages.
import { type Guest, useGet } from "@/api";
import type { Image } from "@/api/wire";
import type { Choice } from "@/ui";

/** The image that is selected at first, if the catalog has it. */
const preferred = "debian:13";

export interface CatalogChoice extends Choice {
  user: string;
}

export function useCatalog(type: Guest["type"]) {
  const query = useGet<Image[]>("/sauh/images", undefined, { poll: false, live: false });
  const images: CatalogChoice[] = (query.data ?? [])
    .filter(({ kind }) => kind === type)
    .map(({ name, title, user }) => ({ value: name, label: `${name} (${title})`, user }));
  return {
    images,
    fallback: images.find(({ value }) => value === preferred)?.value,
    loading: query.isLoading,
    error: query.error ?? undefined,
  };
}

export type Catalog = ReturnType<typeof useCatalog>;
