import { GuestList } from "./GuestList";

export default function NodeGuestsTab({ node }: { node: string }) {
  return <GuestList node={node} />;
}
