import { ApiError, type Params, parseResponse, url, writeHeaders } from "./client";

export interface UploadState {
  fraction: number;
  /** The average so far, in bytes per second. */
  rate?: number;
}

interface Upload {
  apiPath: string;
  params: Params & { filename: string };
  file: Blob;
  signal?: AbortSignal;
  onProgress?: (progress: UploadState) => void;
}

/** Sends a file and resolves with the ID of its task. Unlike fetch, XMLHttpRequest reports the progress. */
export async function uploadFile({ apiPath, params, file, signal, onProgress }: Upload): Promise<string> {
  const request = new XMLHttpRequest();
  request.open("POST", url(apiPath, params));
  for (const [name, value] of Object.entries(writeHeaders())) request.setRequestHeader(name, value);
  const started = performance.now();
  request.upload.addEventListener("progress", ({ loaded, total }) =>
    onProgress?.({ fraction: loaded / total, rate: (loaded * 1000) / (performance.now() - started) }),
  );
  signal?.addEventListener("abort", () => request.abort());
  const body = new FormData();
  body.append("filename", file, params.filename);
  await new Promise((resolve) => {
    request.addEventListener("loadend", resolve);
    request.send(body);
  });
  signal?.throwIfAborted();
  if (request.status === 0) throw new ApiError("no response", 0);
  return parseResponse(
    request.status,
    request.statusText,
    request.getResponseHeader("Sauh-Error"),
    request.responseText,
  );
}
