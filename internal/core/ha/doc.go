// Package ha makes the decisions about HA-managed guests. It has two state machines. [State] is the manager: one is
// active in the cluster, and it recovers the guests of failed nodes. [Worker] runs on each node and keeps that node's
// guests in their requested state.
//
// Both are pure: Step(now, event) → state, actions. The agent supplies views of the store, executes the actions and
// reports each result. Liveness is determined by core/lease, migrations are run by core/migrate, and guests are started
// by the agent.
//
// As in Proxmox VE, an HA-managed guest is also called a resource or a service. A move is a planned change of node, by
// live migration or by relocation (stop, hand over, start). An intent is the store record of a migration in progress. A
// guest's protection record, protected/<vmid>, names the node that may run it. That node's guard (its self-fencing
// daemon) freezes the guest when the lease expires. A proof is a fence device's evidence that a node can no longer
// write; see core/fence.
//
// Invariant: safety never depends on what a state machine believes. The transaction of each action compares everything
// that the decision was based on (see the Compares methods and DESIGN.md). So a stale view, a second manager, or an
// action that is executed late or twice does no harm.
//
// Start reading with [View] and [State.Step], then [LocalView] and [Worker.Step].
package ha
