import {
  type Icon,
  IconArchive,
  IconBell,
  IconCopy,
  IconDatabase,
  IconDeviceDesktop,
  IconDisc,
  IconHeartRateMonitor,
  IconHistory,
  IconLayoutDashboard,
  IconListDetails,
  IconNetwork,
  IconServer2,
  IconSettings,
  IconTopologyStar3,
  IconUsers,
  IconWall,
} from "@tabler/icons-react";

import { useCan } from "@/api";
import { t } from "@/i18n";

export interface Section {
  href: string;
  label: string;
  icon: Icon;
}

/** The top-level pages that are relevant to the user. */
export function useSections(): Section[] {
  const can = useCan();
  const audit = can("/", "Sys.Audit");
  const access = can.anywhere("User.Modify", "Permissions.Modify", "Group.Allocate", "Pool.Allocate", "Realm.Allocate");
  const all: [boolean, string, string, Icon][] = [
    [true, "/", t("Overview"), IconLayoutDashboard],
    [true, "/guests", t("Guests"), IconDeviceDesktop],
    [can.anywhere("Sys.Audit"), "/nodes", t("Nodes"), IconServer2],
    [audit, "/ha", t("High availability"), IconHeartRateMonitor],
    [can.anywhere("Datastore.Audit", "Datastore.Allocate"), "/storage", t("Storage"), IconDatabase],
    [audit || can.anywhere("VM.Allocate", "Datastore.AllocateTemplate"), "/images", t("Images"), IconDisc],
    [can.anywhere("SDN.Use", "SDN.Audit", "SDN.Allocate"), "/networks", t("Networks"), IconNetwork],
    [audit, "/backups", t("Backups"), IconArchive],
    [audit, "/replication", t("Replication"), IconCopy],
    [audit, "/ceph", "Ceph", IconTopologyStar3],
    [audit, "/firewall", t("Firewall"), IconWall],
    [audit || access, "/access", t("Access"), IconUsers],
    [true, "/tasks", t("Tasks"), IconListDetails],
    [audit, "/audit", t("Audit trail"), IconHistory],
    [can("/mapping/notifications", "Mapping.Audit"), "/notifications", t("Notifications"), IconBell],
    [audit, "/settings", t("Settings"), IconSettings],
  ];
  return all.filter(([shown]) => shown).map(([, href, label, icon]) => ({ href, label, icon }));
}
