import { Button } from "@mantine/core";
import {
  IconArrowsRightLeft,
  IconCopy,
  IconCopyPlus,
  IconHeartRateMonitor,
  IconLockOpen,
  IconTemplate,
  IconTerminal2,
  IconTrash,
} from "@tabler/icons-react";
import { lazy } from "react";
import { useLocation } from "wouter";

import {
  api,
  type Guest,
  guestAcl,
  guestLabel,
  guestPath,
  isActive,
  isContainer,
  useCan,
  useIsRoot,
  useResources,
} from "@/api";
import { useCanReplicate } from "@/features/replication/eligibility";
import { t } from "@/i18n";
import { type Action, ActionMenu, confirm, followTask, href, openDialog } from "@/ui";

import { type GuestAction, powerActions } from "./powerActions";

const CloneDialog = lazy(() => import("./CloneDialog"));
const DestroyDialog = lazy(() => import("./DestroyDialog"));
const HaResourceDialog = lazy(() => import("@/features/ha/HaResourceDialog"));
const MigrateDialog = lazy(() => import("@/features/migration/MigrateDialog"));
const ReplicationJobDialog = lazy(() => import("@/features/replication/ReplicationJobDialog"));

function useGuestActions(guest: Guest, suggestReplication = false): GuestAction[] {
  const can = useCan();
  const isRoot = useIsRoot();
  const singleNode = useResources().hosts.length < 2;
  const may = (privilege: string) => can(guestAcl(guest), privilege) && guest.status !== "unknown";
  const template = guest.template === 1;
  const name = guestLabel(guest);
  return [
    ...(may("VM.PowerMgmt") && !template ? powerActions(guest) : []),
    {
      label: t("Migrate"),
      icon: IconArrowsRightLeft,
      prominent: true,
      hidden: singleNode || !may("VM.Migrate"),
      onClick: () => openDialog(<MigrateDialog guest={guest} />),
    },
    {
      label: t("Enable HA"),
      icon: IconHeartRateMonitor,
      prominent: true,
      hidden: template || guest.hastate !== undefined || !can("/", "Sys.Console"),
      onClick: () => openDialog(<HaResourceDialog guest={guest} />),
    },
    {
      label: t("Add replication"),
      icon: IconCopyPlus,
      prominent: suggestReplication,
      hidden: singleNode || template || !can("/vms", "VM.Replicate"),
      onClick: () => openDialog(<ReplicationJobDialog guest={guest} />),
    },
    {
      label: t("Clone"),
      icon: IconCopy,
      prominent: template,
      hidden: !may("VM.Clone"),
      onClick: () => openDialog(<CloneDialog guest={guest} />),
    },
    {
      label: t("Convert to template"),
      icon: IconTemplate,
      hidden: template || isActive(guest) || !may("VM.Allocate"),
      onClick: () =>
        confirm({
          title: t("Convert {{name}} to a template?", { name }),
          message: t("A template can be cloned, but never started again. This cannot be undone."),
          submitLabel: t("Convert to template"),
          danger: true,
          // For a container, only Sauh's own route returns the task.
          onConfirm: () =>
            followTask(
              `${t("Convert to template")}: ${name}`,
              api.post(`${isContainer(guest) ? "/sauh" : ""}${guestPath(guest)}/template`),
            ),
        }),
    },
    {
      label: t("Unlock"),
      icon: IconLockOpen,
      hidden: !guest.lock || !isRoot,
      onClick: () =>
        confirm({
          title: t("Unlock {{name}}?", { name }),
          message: t("Remove the lock only if the operation that set it ({{lock}}) is no longer running.", {
            lock: guest.lock ?? "",
          }),
          submitLabel: t("Unlock"),
          onConfirm: () => followTask(`${t("Unlock")}: ${name}`, api.post(`/sauh${guestPath(guest)}/unlock`)),
        }),
    },
    {
      label: t("Destroy"),
      icon: IconTrash,
      danger: true,
      hidden: !may("VM.Allocate"),
      onClick: () => openDialog(<DestroyDialog guest={guest} />),
    },
  ];
}

/** The menu of a guest in a list. */
export function GuestActions({ guest }: { guest: Guest }) {
  const [, navigate] = useLocation();
  const can = useCan();
  const openConsole: Action = {
    label: t("Console"),
    icon: IconTerminal2,
    hidden: !isActive(guest) || !can(guestAcl(guest), "VM.Console"),
    onClick: () => navigate(href.guest(guest.vmid, "console")),
  };
  return <ActionMenu name={guestLabel(guest)} actions={[openConsole, ...useGuestActions(guest)]} />;
}

/** The buttons and the menu in the heading of a guest's page. */
export function GuestButtons({ guest }: { guest: Guest }) {
  const actions = useGuestActions(guest, useCanReplicate(guest)).filter((action) => !action.hidden);
  return (
    <>
      {actions
        .filter((action) => action.prominent)
        .map(({ label, icon: ButtonIcon, onClick }) => (
          <Button
            key={label}
            variant="default"
            leftSection={ButtonIcon && <ButtonIcon size={15} aria-hidden />}
            onClick={onClick}
          >
            {label}
          </Button>
        ))}
      <ActionMenu name={guestLabel(guest)} actions={actions.filter((action) => !action.prominent)} outlined />
    </>
  );
}
