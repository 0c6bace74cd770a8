/**
 * Returns a function that gives a React key to each guest in view. A guest keeps its key while it stays in view, and a
 * new one takes the key of a guest that has left. React then updates rows instead of replacing them, which is faster.
 */
export function slotAssigner(): (vmids: number[]) => Map<number, number> {
  let slots = new Map<number, number>();
  return (vmids) => {
    const previous = slots;
    const taken = new Set(vmids.map((vmid) => previous.get(vmid)));
    let next = 0;
    const free = () => {
      while (taken.has(next)) next++;
      return next++;
    };
    slots = new Map(vmids.map((vmid) => [vmid, previous.get(vmid) ?? free()]));
    return slots;
  };
}
