import { Button } from "@mantine/core";
import type { ReactNode } from "react";

import { api, path, useHaStatus } from "@/api";
import type { HAAlarm, HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import { confirm, formatTime, Loaded, Notice, openDialog, Page, PageTabs, sentence, Status } from "@/ui";

import { arm, DisarmDialog, disarmedUntil, disarmEffect } from "./arming";
import { FailoversTab } from "./FailoversTab";
import { FenceTab } from "./FenceTab";
import { ResourcesTab } from "./ResourcesTab";
import { RulesTab } from "./RulesTab";
import { useMayManage } from "./shared";
import { WhatIfTab } from "./WhatIfTab";

function acknowledge({ sid, seen_by: nodes = [] }: HAAlarm): void {
  confirm({
    title: t("Acknowledge the alarm for {{name}}?", { name: sid }),
    message: t("First make sure that the guest runs only once, and check its disks."),
    submitLabel: t("Acknowledge"),
    onConfirm: () => Promise.all(nodes.map((node) => api.delete(path`/sauh/nodes/${node}/ha/alarms/${sid}`))),
  });
}

function Notices({ status }: { status: HAStatus }) {
  const mayManage = useMayManage();
  return (
    <>
      {status.alarms?.map((alarm) => (
        <Notice
          key={alarm.sid}
          tone="bad"
          title={t("Alarm since {{time}}", { time: formatTime(alarm.unix) })}
          action={
            mayManage && (
              <Button variant="default" onClick={() => acknowledge(alarm)}>
                {t("Acknowledge")}
              </Button>
            )
          }
        >
          {sentence(alarm.text)}
        </Notice>
      ))}
      {status.disarm && (
        <Notice tone="warn" title={disarmedUntil(status.until)}>
          {t("No node is fenced and no guest is recovered.")} {disarmEffect(status.disarm)}
        </Notice>
      )}
      {status.problems?.map(({ text }) => (
        <Notice key={text} tone="warn">
          {sentence(text)}
        </Notice>
      ))}
    </>
  );
}

function Armed({ status }: { status: HAStatus }) {
  if (!status.quorate) return <Status tone="bad">{t("Inactive without quorum")}</Status>;
  if (status.disarm) return <Status tone="warn">{t("Disarmed")}</Status>;
  if (status.nodes?.some((node) => node.disarm)) return <Status tone="warn">{t("Partly disarmed")}</Status>;
  return <Status tone="good">{t("Armed")}</Status>;
}

export default function HaPage({ tab }: { tab?: string }) {
  const query = useHaStatus();
  const status = query.data;
  const mayManage = useMayManage();
  const loaded = (render: (data: HAStatus) => ReactNode) => <Loaded query={query}>{render}</Loaded>;
  const toggle = status?.disarm ? (
    <Button onClick={() => arm()}>{t("Arm HA")}</Button>
  ) : (
    <Button variant="default" onClick={() => openDialog(<DisarmDialog />)}>
      {t("Disarm HA")}
    </Button>
  );
  return (
    <Page
      title={t("High availability")}
      status={status && <Armed status={status} />}
      description={
        status &&
        (status.manager
          ? t("The HA manager runs on {{node}}.", { node: status.manager })
          : t("No node is the HA manager."))
      }
      actions={status && mayManage && toggle}
    >
      {status && <Notices status={status} />}
      <PageTabs
        base="/ha"
        current={tab}
        tabs={[
          { id: "", label: t("Resources"), content: loaded((data) => <ResourcesTab status={data} />) },
          { id: "rules", label: t("Rules"), content: <RulesTab /> },
          { id: "fencing", label: t("Fence devices"), content: loaded((data) => <FenceTab status={data} />) },
          { id: "what-if", label: t("What if"), content: loaded((data) => <WhatIfTab status={data} />) },
          { id: "failovers", label: t("Failovers"), content: <FailoversTab /> },
        ]}
      />
    </Page>
  );
}
