package migrate

import (
	"time"

	"sauh.dev/sauh/internal/core/qemubug"
)

// Config holds the settings of a migration. Start from [Defaults].
type Config struct {
	// Downtime is QEMU's initial downtime-limit. If the copy does not converge, the limit is raised in steps of
	// DowntimeStep, up to MaxDowntime.
	Downtime     time.Duration
	DowntimeStep time.Duration
	MaxDowntime  time.Duration
	// Converge is the policy for a guest that dirties memory faster than it is copied.
	Converge Policy
	// Bandwidth limits the memory copy while the guest runs, and DiskBandwidth the copy of all disks together, in bytes
	// per second. 0 is no limit.
	Bandwidth, DiskBandwidth int64
	Stream                   Stream
	// Disks is set if the guest has local disks, which are mirrored before the memory is copied.
	Disks bool
	// Limit is how long the memory copy may run without reaching a new minimum of remaining memory. See also
	// slowRounds.
	Limit time.Duration
	// StallLimit is how long a copy may make no progress.
	StallLimit time.Duration
	// SwitchoverLimit is how long the guest may be paused while QEMU sends the remaining memory, unless [Source.Limits]
	// allows more. OwnershipLimit is how long the target may then take to commit.
	SwitchoverLimit time.Duration
	OwnershipLimit  time.Duration
	// PostcopySwitchLimit replaces both at the switch to post-copy, where an abort loses the guest's memory.
	PostcopySwitchLimit time.Duration
	// PostcopyStallLimit is how long the target's QEMU may be unresponsive in post-copy before the memory counts as
	// lost.
	PostcopyStallLimit time.Duration
}

// Stream describes the transport of the memory. Both sides must use the same settings.
type Stream struct {
	// Secure encrypts the stream.
	Secure bool `json:"secure,omitempty"`
	// Relay leaves the encryption to a process next to each QEMU. Otherwise QEMU encrypts, or in post-copy the tunnel.
	Relay bool `json:"relay,omitempty"`
	// Network is the migration network in CIDR form. "" is the cluster network.
	Network string `json:"network,omitempty"`
	// Channels is the number of multifd connections in addition to the main one.
	Channels int `json:"channels,omitempty"`
	// Compression applies to the multifd channels: "zstd" or "".
	Compression string `json:"compression,omitempty"`
	// MPTCP uses multipath TCP if both sides support it. The migration then survives the failure of one network, but
	// the last bytes, for which the guest is paused, arrive about 200 ms late (measured from stop to resume: 4 to 20 ms
	// over TCP, 200 to 260 ms over MPTCP). It is off by default, because a failed migration leaves the guest in place
	// and can be repeated.
	MPTCP bool `json:"mptcp,omitempty"`
	// Postcopy allows the guest to resume on the target before all of its memory has arrived.
	Postcopy bool `json:"postcopy,omitempty"`
}

// ForQEMU returns s without the features that can crash a source of version v.
func (s Stream) ForQEMU(v qemubug.Version) Stream {
	if s.Secure && !s.Relay && v.CrashesWithEncryptedChannels() {
		s.Channels, s.Compression = 0, ""
	}
	return s
}

// Defaults returns the default settings.
func Defaults() Config {
	return Config{
		// Under TCG, the target needs about 100 ms to translate the guest's code again, and the commit about 10 ms.
		// With 100 ms for the remaining memory, the downtime stays below 250 ms.
		Downtime:     100 * time.Millisecond,
		DowntimeStep: 100 * time.Millisecond,
		// Every TCP connection and most users tolerate half a second.
		MaxDowntime: 500 * time.Millisecond,
		Converge:    Throttle,
		// Each channel can use a core for each step: reading, compressing, encrypting and writing memory. The agent
		// adds the relay if the target has one, and drops the compression on a fast network.
		Stream: Stream{Secure: true, Channels: 2, Compression: "zstd"},
		// One pass over 64 GiB takes 10 minutes at 1 Gbit/s.
		Limit: 10 * time.Minute,
		// TCP doubles the wait before each retransmission, so an outage of 30 s can stall a connection for 60 s.
		StallLimit: 90 * time.Second,
		// Ten times MaxDowntime. A longer switchover is caused by the network, not by the amount of memory.
		SwitchoverLimit: 5 * time.Second,
		// The store responds or reports a missing quorum within a second, so this allows several attempts.
		OwnershipLimit: 5 * time.Second,
		// The store elects a leader within two seconds, and a failed node is fenced after ten.
		PostcopySwitchLimit: 30 * time.Second,
		// QEMU cannot respond while one of the guest's devices waits for a page, and the tunnel tries to reconnect for
		// a minute.
		PostcopyStallLimit: 90 * time.Second,
	}
}
