import { Button, Text } from "@mantine/core";
import { IconPencil, IconPower, IconTrash } from "@tabler/icons-react";

import { api, useCan, useGet } from "@/api";
import type { ImageSource } from "@/api/wire";
import { t } from "@/i18n";
import {
  type Action,
  AddButton,
  confirm,
  DataTable,
  Empty,
  Loaded,
  Notice,
  noValue,
  openDialog,
  Panel,
  RelativeTime,
  run,
  sentence,
  Status,
} from "@/ui";

import { SourceDialog, sourcePath, sourcesPath, sourceTypes } from "./SourceDialog";

function actionsOf(source: ImageSource): Action[] {
  const { name, builtin, disabled } = source;
  const toggle = disabled ? t("Enable") : t("Disable");
  const remove = () =>
    confirm({
      title: t("Remove source {{name}}?", { name }),
      message: t("Its downloaded images stay on their storages."),
      submitLabel: t("Remove"),
      danger: true,
      onConfirm: () => api.delete(sourcePath(name)),
    });
  return [
    {
      label: t("Edit"),
      icon: IconPencil,
      hidden: builtin,
      onClick: () => openDialog(<SourceDialog stored={source} />),
    },
    {
      label: toggle,
      icon: IconPower,
      onClick: () => run(`${toggle}: ${name}`, api.put(sourcePath(name), { disable: !disabled })),
    },
    { label: t("Remove"), icon: IconTrash, danger: true, hidden: builtin, onClick: remove },
  ];
}

function Name({ source }: { source: ImageSource }) {
  return (
    <>
      {source.name}
      <Text size="xs" c="dimmed" style={{ overflowWrap: "anywhere" }}>
        {[source.comment, source.url].filter(Boolean).join(" · ")}
      </Text>
    </>
  );
}

function State({ source }: { source: ImageSource }) {
  if (source.disabled) return <Status tone="neutral">{t("Disabled")}</Status>;
  return source.error ? <Status tone="bad">{t("Failing")}</Status> : <Status tone="good">{t("Enabled")}</Status>;
}

function signature({ type, keys }: ImageSource) {
  if (type !== "index" && type !== "aplinfo") return noValue;
  return keys ? t("Yes") : t("No");
}

export function Sources() {
  const query = useGet<ImageSource[]>(sourcesPath, undefined, { poll: 15_000 });
  const mayEdit = useCan()("/", "Sys.Modify");
  const update = () => run(t("Update indexes"), api.post("/sauh/nodes/localhost/images/update"));
  const controls = (
    <>
      <Button variant="default" onClick={update}>
        {t("Update indexes")}
      </Button>
      <AddButton label={t("Add source")} dialog={<SourceDialog />} />
    </>
  );
  return (
    <>
      {query.data?.map(
        ({ name, error }) =>
          error && (
            <Notice key={name} tone="bad" title={t("Source {{name}} cannot be read", { name })}>
              {sentence(error)}
            </Notice>
          ),
      )}
      <Panel
        title={t("Sources")}
        description={t("If several sources have an image, the first one provides it.")}
        actions={mayEdit && controls}
        flush
      >
        <Loaded query={query}>
          {(sources) => (
            <DataTable
              label={t("Sources")}
              rows={sources}
              rowKey={({ name }) => name}
              actions={mayEdit ? actionsOf : undefined}
              empty={<Empty title={t("The catalog is empty")} />}
              columns={[
                { title: t("Name"), render: (source) => <Name source={source} /> },
                {
                  title: t("Type"),
                  wide: true,
                  render: ({ type, builtin }) => (builtin ? t("Built in") : sourceTypes()[type]),
                },
                { title: t("Status"), render: (source) => <State source={source} /> },
                { title: t("Signed"), wide: true, render: signature },
                { title: t("Images"), wide: true, align: "right", render: ({ images }) => images },
                { title: t("Index read"), wide: true, render: ({ updated }) => <RelativeTime time={updated} /> },
              ]}
            />
          )}
        </Loaded>
      </Panel>
    </>
  );
}
