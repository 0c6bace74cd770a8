import { Button, Text, TextInput } from "@mantine/core";
import { IconCloudDownload } from "@tabler/icons-react";

import { useCan, useGet } from "@/api";
import type { Image } from "@/api/wire";
import { t } from "@/i18n";
import { type Column, DataTable, Empty, Loaded, noValue, openDialog, Panel, useUrlState } from "@/ui";

import { PullDialog } from "./PullDialog";
import { RegistryDialog } from "./RegistryDialog";

const kindName = ({ kind }: Image) => (kind === "lxc" ? t("Container") : t("Virtual machine"));
const storagesOf = ({ cached }: Image) => [...new Set(cached?.map((volid) => volid.split(":")[0]))].join(", ");

function Name({ image }: { image: Image }) {
  return (
    <>
      {image.name}
      <Text size="xs" c="dimmed">
        {image.title}
        {image["no-ssh"] && ` · ${t("No SSH server")}`}
      </Text>
    </>
  );
}

function PullButton({ image }: { image: Image }) {
  return (
    <Button
      variant="default"
      size="compact-sm"
      aria-label={t("Download {{name}}", { name: `${image.name} (${kindName(image)})` })}
      onClick={() => openDialog(<PullDialog image={image} />)}
    >
      {t("Download")}
    </Button>
  );
}

export function Catalog() {
  const query = useGet<Image[]>("/sauh/images", undefined, { poll: 15_000 });
  const [filter, setFilter] = useUrlState("q");
  const can = useCan();
  const mayPull = can.anywhere("Datastore.AllocateTemplate");
  const matches = ({ name, title, source }: Image) =>
    `${name} ${title} ${source}`.toLowerCase().includes(filter.trim().toLowerCase());
  const columns: Column<Image>[] = [
    { title: t("Name"), sort: ({ name }) => name, render: (image) => <Name image={image} /> },
    { title: t("Type"), sort: kindName, render: kindName },
    { title: t("Source"), wide: true, sort: ({ source }) => source, render: ({ source }) => source },
    { title: t("User"), wide: true, render: ({ user }) => user || noValue },
    { title: t("Cached on"), wide: true, sort: storagesOf, render: (image) => storagesOf(image) || noValue },
  ];
  if (mayPull) columns.push({ title: t("Download"), align: "right", render: (image) => <PullButton image={image} /> });
  const controls = (
    <>
      <TextInput
        size="xs"
        type="search"
        aria-label={t("Filter by name")}
        placeholder={t("Filter by name")}
        value={filter}
        onChange={({ currentTarget }) => setFilter(currentTarget.value)}
      />
      {mayPull && can.anywhere("Sys.AccessNetwork") && (
        <Button
          variant="default"
          leftSection={<IconCloudDownload size={15} aria-hidden />}
          onClick={() => openDialog(<RegistryDialog />)}
        >
          {t("Pull from a registry")}
        </Button>
      )}
    </>
  );
  const empty = filter ? (
    <Empty title={t("Nothing matches your search.")} />
  ) : (
    <Empty title={t("The catalog is empty")}>{t("An administrator can add or enable a source.")}</Empty>
  );
  return (
    <Panel title={t("Catalog")} actions={controls} flush>
      <Loaded query={query}>
        {(images) => (
          <DataTable
            label={t("Catalog")}
            rows={images.filter(matches)}
            rowKey={({ name, kind }) => `${name} ${kind}`}
            {...{ columns, empty }}
          />
        )}
      </Loaded>
    </Panel>
  );
}
