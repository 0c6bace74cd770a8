package fencing

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/ha/heartbeat"
)

// Sender returns the sender and receiver of the heartbeats, or nil while they are not running.
func (b *Heartbeats) Sender() *heartbeat.Service { return b.sender.Load() }

// Faults reports the networks on which heartbeats fail now, and persistent invalid heartbeats. Errors in sending to a
// node that is not online are expected, and left out.
func (b *Heartbeats) Faults(online func(node string) bool) (out []doctor.Issue) {
	s := b.Sender()
	if s == nil {
		return nil // Problems reports that heartbeats are not running
	}
	for _, n := range s.Networks() {
		why := n.Err
		if len(n.Unsent) > 0 {
			nodes := slices.Sorted(maps.Keys(n.Unsent))
			nodes = slices.DeleteFunc(nodes, func(node string) bool { return !online(node) })
			if len(nodes) == 0 {
				continue
			}
			why = fmt.Sprintf("cannot reach %s: %s", strings.Join(nodes, ", "), n.Unsent[nodes[0]])
		}
		if why != "" {
			text := n.Network.String() + " network: " + why
			out = append(out, doctor.Issue{Code: doctor.HeartbeatLinkDown, Text: text})
		}
	}
	if r, persist := s.Rejections(); persist {
		text := fmt.Sprintf("%d datagrams so far; the latest came from %s and was %s", r.Count, r.From, r.Reason)
		out = append(out, doctor.Issue{Code: doctor.HeartbeatRejected, Text: text})
	}
	return out
}
