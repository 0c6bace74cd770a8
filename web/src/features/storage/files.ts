import { t } from "@/i18n";

import { type Volume, volumeName } from "./storages";

/** The extensions that each content type allows. Snippets can have any. */
export const extensions: Record<string, string[] | undefined> = {
  iso: [".iso", ".img"],
  import: [".qcow2", ".raw", ".vmdk", ".vdi", ".vhd", ".vhdx", ".ova", ".ovf"],
  vztmpl: [".tar.zst", ".tar.xz", ".tar.gz", ".tgz", ".tar"],
};

export const maxSnippetBytes = 1 << 20;

/** Replaces the characters that a storage does not accept in a file name. */
export function suggestName(name: string): string {
  return name
    .replace(/[^\w.+-]+/g, "_")
    .replace(/_\./g, ".")
    .replace(/^[^a-z0-9]+/i, "");
}

/** Splits "disk.raw.xz" into "disk.raw" and "xz". A container template stays compressed. */
export function splitCompression(name: string, content: string): [plain: string, compression?: string] {
  const match = content === "vztmpl" ? null : /\.(gz|bz2|xz|zst|lzo)$/.exec(name);
  return match ? [name.slice(0, match.index), match[1]] : [name];
}

/** A browser sends the whole file before it reads a refusal, so the name is checked beforehand. */
export function nameError(name: string, content: string, volumes: Volume[] = []): string | null {
  if (!/^[a-z0-9][\w.+-]{0,249}$/i.test(name))
    return t("Use letters, digits and the characters . _ + -, starting with a letter or digit.");
  const allowed = extensions[content];
  if (allowed && !allowed.some((extension) => name.toLowerCase().endsWith(extension))) {
    const list = allowed.join(", ");
    return t("The name must end in one of: {{list}}", { list });
  }
  const taken = volumes.some((volume) => volume.content === content && volumeName(volume.volid) === name);
  return taken ? t("A file with this name exists. Choose another name, or delete that file first.") : null;
}

const algorithms: Record<number, string> = {
  32: "md5",
  40: "sha1",
  56: "sha224",
  64: "sha256",
  96: "sha384",
  128: "sha512",
};

/** The length of a checksum identifies its algorithm. The text may be a whole line of a file such as SHA256SUMS. */
export function checksumParams(text: string): { checksum?: string; "checksum-algorithm"?: string } {
  const checksum = /^(?:\w+:)?([0-9a-f]+)(?:\s|$)/i.exec(text.trim())?.[1] ?? "";
  const algorithm = algorithms[checksum.length];
  return algorithm ? { checksum, "checksum-algorithm": algorithm } : {};
}

export function checksumError(text: string): string | null {
  return text.trim() && !checksumParams(text).checksum ? t("This is not an MD5, SHA-1 or SHA-2 checksum.") : null;
}

export function checksumHint(text: string): string {
  const algorithm = checksumParams(text)["checksum-algorithm"]?.toUpperCase().replace("SHA", "SHA-");
  return algorithm
    ? t("The file is discarded unless its {{algorithm}} checksum matches.", { algorithm })
    : t("Optional. MD5, SHA-1 or SHA-2, in hexadecimal.");
}

/** The field that a failed transfer concerns. */
export function fileField({ kind, message }: { kind: string; message: string }): string | undefined {
  return kind === "exists" ? "filename" : /checksum mismatch/.test(message) ? "checksum" : undefined;
}
