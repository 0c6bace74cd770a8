// Package heartbeat tells the other members, twice a second on both networks, which guests run on this node, and raises
// an alarm if a guest runs on two nodes. It also tracks the time since each member's last heartbeat, which fencing
// uses.
//
// It provides the sockets, the clock and the alarm file for internal/core/heartbeat, which makes all decisions. It
// never stops a guest. DESIGN.md describes the protocol's guarantees, costs and blind spots.
//
// Invariants:
//
//   - A datagram is sent and received only through the interface that has the network's address, so that a failed
//     network is detected.
//   - An alarm is saved before the callback is called, and only [Service.Acknowledge] removes it.
//   - Once the context is done and [Service.Wait] has returned, no goroutine or socket is left.
//
// An agent uses it as follows:
//
//	b, err := heartbeat.Start(ctx, heartbeat.Config{
//		Node: "n1", Boot: bootID, Addrs: [2]netip.Addr{mgmt, cluster}, StateDir: paths.State,
//		Source:  src, // Running, Members, Epoch and Keys, served from memory
//		OnAlarm: func(a heartbeat.Alarm) { health.Critical("double-run", a.String()) },
//		Log:     log,
//	})
//	if err != nil {
//		return err
//	}
//	defer b.Wait() // after ctx was cancelled
//	if s, ok := b.HeartbeatAge("n2"); ok {
//		member.Heard = min(sinceRenewal, s.Any) // for fencing
//	}
//
// Start reading at [Config], [Source] and [Start].
package heartbeat
