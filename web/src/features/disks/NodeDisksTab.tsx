import { Stack } from "@mantine/core";

import { useCan } from "@/api";

import { DiskList } from "./DiskList";
import { Directories, ThinPools, VolumeGroups } from "./OtherPools";
import { ZfsPools } from "./ZfsPools";

export default function NodeDisksTab({ node }: { node: string }) {
  const can = useCan();
  return (
    <Stack key={node}>
      <DiskList node={node} />
      {can("/", "Sys.Audit") && (
        <>
          <ZfsPools node={node} />
          <VolumeGroups node={node} />
          <ThinPools node={node} />
          <Directories node={node} />
        </>
      )}
    </Stack>
  );
}
