import { List, Stack } from "@mantine/core";

import { path, useGet } from "@/api";
import type { FileUse } from "@/api/wire";
import { plural, t } from "@/i18n";
import { Loaded, Notice } from "@/ui";

import type { NodeState } from "./status";

interface Props {
  state: NodeState;
  volid: string;
  content: string;
}

/** Lists the guests that use an ISO image or a snippet. It renders nothing if there are none. */
export function FileUsers({ state, volid, content }: Props) {
  const query = useGet<FileUse>(path`/sauh/nodes/${state.node}/storage/${state.storage}/users`, { volume: volid });
  return (
    <Loaded query={query}>
      {({ guests, hidden }) =>
        (guests?.length || hidden) > 0 && (
          <Notice tone="warn">
            <Stack gap="xs">
              {content === "iso"
                ? t(
                    "These guests use this image. Eject it from their CD-ROM drives, or starting them manually will fail.",
                  )
                : t("These guests use this snippet. Remove it from them before you delete it.")}
              <List size="sm" mah={200} style={{ overflowY: "auto" }}>
                {guests?.map(({ vmid, name }) => (
                  <List.Item key={vmid}>{name ? `${vmid} (${name})` : vmid}</List.Item>
                ))}
                {hidden > 0 && (
                  <List.Item>
                    {plural(hidden, "{{count}} guest that you cannot see", "{{count}} guests that you cannot see")}
                  </List.Item>
                )}
              </List>
            </Stack>
          </Notice>
        )
      }
    </Loaded>
  );
}
