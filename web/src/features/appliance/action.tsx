import { IconPackageImport } from "@tabler/icons-react";
import { lazy } from "react";

import type { Can } from "@/api";
import { t } from "@/i18n";
import { type Action, openDialog } from "@/ui";

import type { Source } from "./ImportForm";

const ImportDialog = lazy(() => import("./ImportDialog"));

/** The menu item of a volume. It is shown only for OVA and OVF files. */
export function importAction(source: Source, can: Can): Action {
  return {
    label: t("Import"),
    icon: IconPackageImport,
    hidden: !/:import\/.*\.ov[af]$/i.test(source.volid) || !can.anywhere("VM.Allocate"),
    onClick: () => openDialog(<ImportDialog source={source} />),
  };
}
