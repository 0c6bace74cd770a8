import { Button } from "@mantine/core";

import type { Guest } from "@/api";
import { t } from "@/i18n";
import { Notice, openDialog, useCloseDialog } from "@/ui";

import { useMayReplicate, useReplicable } from "./eligibility";
import ReplicationJobDialog from "./ReplicationJobDialog";

/** Offers replication in the move disk dialog: the server allows no other way to move an HA guest to local storage. */
export default function MoveOffer({ guest }: { guest: Guest }) {
  const close = useCloseDialog();
  const { movable } = useReplicable(guest);
  if (!useMayReplicate() || movable.length === 0) return null;
  const open = () => {
    close();
    openDialog(<ReplicationJobDialog guest={guest} />);
  };
  return (
    <Notice
      action={
        <Button variant="default" onClick={open}>
          {t("Move and replicate")}
        </Button>
      }
    >
      {t("An HA guest can use a local storage, such as ZFS, only if it is replicated to another node.")}
    </Notice>
  );
}
