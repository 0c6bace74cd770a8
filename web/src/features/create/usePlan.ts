import {
  guestAcl,
  type GuestConfig,
  guestPath,
  isContainer,
  splitList,
  useCan,
  useFeature,
  useGet,
  useResources,
} from "@/api";
import { useDiskStorages, useFiles } from "@/features/hardware/choices";
import { decodeKeys, drives, driveSize, read, toConfig } from "@/features/hardware/config";
import { type Choice, pick } from "@/ui";

import { bootDisk, type Draft, guessOs, isWindows } from "./draft";
import { useCatalog } from "./images";
import { useIdentity, useNetworks, useNodes } from "./placement";
import { useRememberedKeys } from "./useLaunch";

function useTemplate(edits: Partial<Draft>) {
  const can = useCan();
  const templates = useResources().guests.filter(
    (guest) => guest.template && !isContainer(guest) && guest.status !== "unknown" && can(guestAcl(guest), "VM.Clone"),
  );
  const template =
    edits.source === "template" ? templates.find(({ vmid }) => String(vmid) === edits.template) : undefined;
  const base = template ? guestPath(template) : "";
  const options = { poll: false, live: false, enabled: template !== undefined } as const;
  const config = useGet<GuestConfig>(`${base}/config`, undefined, options);
  const linked = useFeature(template, "clone");
  const copy = useFeature(template, "copy");
  const mayLink = Boolean(linked.data?.hasFeature);
  const mode = mayLink ? (edits.mode ?? "linked") : "full";
  return {
    ...{ templates, template, mayLink, mode },
    config: toConfig(config.data ?? {}),
    nodes: template && [template.node, ...((mode === "full" ? copy : linked).data?.nodes ?? [])],
    loading: config.isLoading || linked.isLoading || copy.isLoading,
    error: config.error ?? linked.error ?? copy.error,
  };
}

/** The snippets of a node, and the storage that can hold a new one; a shared one if possible. */
function useSnippets(node: string) {
  const can = useCan();
  const { files, storages } = useFiles("snippets", node);
  const writable = storages.filter(({ storage }) => can(`/storage/${storage}`, "Datastore.AllocateTemplate"));
  return { snippets: files, snippetStorage: (writable.find((one) => one.shared) ?? writable[0])?.storage };
}

/** Fills in defaults for what the user has not entered, and lists the valid choices. */
export function usePlan(edits: Partial<Draft>) {
  const catalog = useCatalog("qemu");
  const [cloudImages, isoImages] = [useFiles("import"), useFiles("iso")];
  const fromImage = edits.source !== "template" && edits.source !== "none";
  const wanted = fromImage ? (edits.image ?? catalog.fallback) : undefined;
  const isWanted = ({ value }: Choice) => value === wanted;
  const listed = catalog.images.find(isWanted);
  const file = cloudImages.files.find(isWanted) ?? isoImages.files.find(isWanted);
  const image = listed ?? file;
  const source = isoImages.files.some(isWanted) ? "iso" : (edits.source ?? "cloud");
  const cloud = source === "cloud";
  const rememberedKeys = useRememberedKeys();
  const cloning = useTemplate(edits);
  const { config, template } = cloning;

  const { nodes, node } = useNodes("qemu", edits.node, file?.nodes ?? cloning.nodes);
  const storages = useDiskStorages(node).filter((one) => one.shared || !template || template.node === node);
  const { snippets, snippetStorage } = useSnippets(node);

  const { nextId, vmid, pool, pools, poolOptional, mayStart, ...identity } = useIdentity(edits);
  const { bridges, withDhcp, ...network } = useNetworks(node, pool);
  // The launch API, which creates and starts a guest, adds the HA resource for anyone who may start the guest.
  const mayHa = cloud ? mayStart : identity.mayHa;

  const ostype = template ? (config.ostype ?? "other") : (edits.ostype ?? guessOs(image?.value ?? ""));
  const windows = isWindows(ostype);
  const address = read(config, "ipconfig0:ip");
  const ownBridge = template ? [read(config, "net0:bridge")] : [];
  const draft: Draft = {
    name: "",
    cores: template ? (config.cores ?? "1") : cloud && !windows ? "1" : "2",
    memory: template ? read(config, "memory:current") || "512" : windows ? "4096" : cloud ? "1024" : "2048",
    size: source === "template" ? "" : windows ? "64" : cloud ? "10" : "32",
    tag: read(config, "net0:tag"),
    userText: "#cloud-config\n",
    ciuser: config.ciuser ?? "",
    cipassword: "",
    sshkeys: cloud ? rememberedKeys : decodeKeys(config.sshkeys),
    addressing: address.includes("/") ? "static" : "dhcp",
    ip: "",
    gw: read(config, "ipconfig0:gw"),
    nameserver: config.nameserver ?? "",
    tags: splitList(config.tags).join(" "),
    // The Windows installer has no virtio drivers.
    bus: windows ? "sata" : "virtio",
    bios: /^win1[01]$/.test(ostype) ? "ovmf" : "seabios",
    tpm: ostype === "win11",
    agent: true,
    ...edits,
    ...{ source, node, vmid, pool, ostype },
    image: image?.value ?? "",
    template: template ? String(template.vmid) : "",
    mode: cloning.mode,
    storage: pick(edits.storage, [...(source === "template" ? [""] : []), ...storages.map(({ value }) => value)]),
    bridge: pick(edits.bridge, [...ownBridge, ...bridges.map(({ value }) => value), ""]),
    userData: pick(edits.userData, [read(config, "cicustom:user"), "", "text", ...snippets.map(({ value }) => value)]),
    start: mayStart && (edits.start ?? true),
    ha: mayHa && (edits.ha ?? false),
  };
  const disk = bootDisk(config);
  return {
    ...{
      draft,
      catalog,
      cloudImages,
      isoImages,
      withDhcp,
      cloning,
      nodes,
      storages,
      bridges,
      snippets,
      snippetStorage,
      pools,
      poolOptional,
      mayStart,
      mayHa,
    },
    defaultUser: cloud ? listed?.user || "cloud" : undefined,
    templateDiskBytes: disk ? driveSize(config, disk) : undefined,
    cloudInit: cloud || drives(config, "cloudinit").length > 0,
    loading: network.loading || cloning.loading || nextId.isLoading,
    error: network.error ?? cloning.error ?? nextId.error,
  };
}

export type Plan = ReturnType<typeof usePlan>;
