import { type Guest, splitList } from "@/api";
import { checkSshKeys } from "@/features/hardware/choices";
import { gib } from "@/features/hardware/config";
import { t } from "@/i18n";
import { checkTag, formatBytes, required } from "@/ui";

import type { ContainerDraft } from "./containerDraft";
import type { Draft } from "./draft";
import type { Plan } from "./usePlan";

type Problem = string | false | null | undefined;

const hostName = /^[a-z\d]([a-z\d-]{0,61}[a-z\d])?(\.[a-z\d]([a-z\d-]{0,61}[a-z\d])?)*$/i;
const ipv4 = /^((25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(?!$)|$)){4}$/;

function isIpv4Prefix(text: string): boolean {
  const [, address = ""] = /^(.*)\/(?:3[0-2]|[12]?\d)$/.exec(text) ?? [];
  return ipv4.test(address);
}

function between(value: string, min: number, max: number): Problem {
  return !(Number(value) >= min && Number(value) <= max) && t("Enter a number from {{min}} to {{max}}.", { min, max });
}

function atLeast(value: string, min: number): Problem {
  return required(value) ?? (Number(value) < min && t("Enter at least {{min}}.", { min }));
}

function checkSize({ draft: { size, source }, templateDiskBytes = 0 }: Plan): Problem {
  if (size === "") return source !== "template" && source !== "cloud" && required(size);
  if (!(Number(size) > 0)) return t("Enter a size greater than 0.");
  return (
    Number(size) * gib < templateDiskBytes &&
    t("The template's disk has {{size}} and cannot shrink.", { size: formatBytes(templateDiskBytes) })
  );
}

function checkId(vmid: string, taken: Pick<Guest, "vmid">[]): Problem {
  if (taken.some((guest) => guest.vmid === Number(vmid))) return t("A guest with this ID already exists.");
  return between(vmid, 100, 999_999_999);
}

function checkAddresses(draft: Pick<Draft, "ip" | "gw">): Record<string, Problem> {
  const [ip, gw] = [draft.ip.trim(), draft.gw.trim()];
  return {
    ip: !isIpv4Prefix(ip) && t("Enter an IPv4 address with its prefix length, such as 192.0.2.10/24."),
    gw: gw !== "" && !ipv4.test(gw) && t("Enter an IPv4 address, such as 192.0.2.1."),
  };
}

function checkServers(servers: string, pattern: RegExp): Problem {
  // The server checks the details of an IPv6 address.
  const isServer = (server: string) => pattern.test(server) || server.includes(":");
  return !splitList(servers).every(isServer) && t("Enter IP addresses, separated by spaces.");
}

function checkNames(...names: string[]): Problem {
  return (
    !names.every((name) => name === "" || hostName.test(name)) &&
    t("Use letters, digits, hyphens and dots, as in a host name.")
  );
}

function checkVlan({ bridge, tag }: Pick<Draft, "bridge" | "tag">): Problem {
  return bridge !== "" && tag !== "" && between(tag, 1, 4094);
}

function found(problems: Record<string, Problem>): Record<string, string> {
  return Object.fromEntries(Object.entries(problems).filter(([, problem]) => problem)) as Record<string, string>;
}

function checkCloudInit(draft: Draft): Record<string, Problem> {
  return {
    sshkeys: !draft.userData && checkSshKeys(draft.sshkeys),
    userText:
      draft.userData === "text" &&
      !/^(#|Content-Type:)/.test(draft.userText) &&
      t("User data starts with a line such as #cloud-config or #!/bin/sh."),
    ...(draft.bridge !== "" &&
      draft.addressing === "static" && {
        ...checkAddresses(draft),
        nameserver: checkServers(draft.nameserver, hostName),
      }),
  };
}

/** All client-side validation errors, by field. The server reports only one at a time, and some too late. */
export function check(plan: Plan, taken: Pick<Guest, "vmid">[]): Record<string, string> {
  const { draft } = plan;
  const { source } = draft;
  return found({
    image: (source === "iso" || source === "cloud") && !draft.image && t("Select an image, or choose another source."),
    template: source === "template" && !draft.template && t("Select a template, or choose another source."),
    name: checkNames(draft.name.trim()),
    node: !draft.node && t("No online node can read this source."),
    cores: atLeast(draft.cores, 1),
    memory: atLeast(draft.memory, 16),
    tag: checkVlan(draft),
    size: checkSize(plan),
    storage:
      source !== "template" &&
      !draft.storage &&
      t("No storage on this node accepts disks from you. Choose another node, or ask an administrator."),
    ...(plan.cloudInit && checkCloudInit(draft)),
    vmid: checkId(draft.vmid, taken),
    tags: splitList(draft.tags).map(checkTag).find(Boolean),
  });
}

/** Like check, for a container. */
export function checkContainer(draft: ContainerDraft, taken: Pick<Guest, "vmid">[]): Record<string, string> {
  return found({
    ostemplate: !draft.ostemplate && t("Select an image."),
    hostname: checkNames(draft.hostname.trim()),
    node: !draft.node && t("No online node can read this source."),
    cores: draft.cores !== "" && atLeast(draft.cores, 1),
    memory: atLeast(draft.memory, 16),
    swap: required(draft.swap),
    size: required(draft.size) ?? (!(Number(draft.size) > 0) && t("Enter a size greater than 0.")),
    storage:
      !draft.storage &&
      t("No storage on this node accepts container volumes from you. Choose another node, or ask an administrator."),
    tag: checkVlan(draft),
    ...(draft.bridge !== "" && draft.addressing === "static" && checkAddresses(draft)),
    password: draft.password !== "" && draft.password.length < 5 && t("Enter at least 5 characters."),
    sshkeys: checkSshKeys(draft.sshkeys),
    nameserver: checkServers(draft.nameserver, ipv4),
    searchdomain: checkNames(...splitList(draft.searchdomain)),
    vmid: checkId(draft.vmid, taken),
    tags: splitList(draft.tags).map(checkTag).find(Boolean),
  });
}
