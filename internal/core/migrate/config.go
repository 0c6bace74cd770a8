package migrate

import (
	"time"

	"sauh.dev/sauh/internal/core/qemubug"
)

// Config holds the knobs. Use Defaults.
type Config struct {
	// Downtime is QEMU's first downtime-limit: how long the guest may stand still. Where that is not enough it grows to what is,
	// in steps of DowntimeStep, up to MaxDowntime.
	Downtime     time.Duration
	DowntimeStep time.Duration
	MaxDowntime  time.Duration
	// Converge is what else may be done for a guest that writes faster than its memory is copied.
	Converge Policy
	// Bandwidth limits the copy of the memory while the guest runs, and DiskBandwidth that of all disks together, in
	// bytes per second; 0 is no limit.
	Bandwidth, DiskBandwidth int64
	Stream                   Stream
	// Disks: the guest has disks that only the source's node has. They are copied first.
	Disks bool
	// Limit is how long the copy of the memory may go on without getting closer to its end. See also slowRounds.
	Limit time.Duration
	// StallLimit is how long nothing at all may be copied.
	StallLimit time.Duration
	// SwitchoverLimit is how long the guest may be paused while QEMU sends the rest, unless [Source.Limits] allows
	// more; OwnershipLimit is how long the target may then take to move the file.
	SwitchoverLimit time.Duration
	OwnershipLimit  time.Duration
	// SplitLimit takes the place of both at the switch to post-copy: who gives up then gives up the guest's memory.
	SplitLimit time.Duration
	// LostLimit is how long QEMU on the target may say nothing in post-copy before the memory is given up.
	LostLimit time.Duration
}

// Stream is how the memory travels. Both sides must agree on it.
type Stream struct {
	// Secure encrypts it.
	Secure bool `json:"secure,omitempty"`
	// Network is the network that it takes, in CIDR form; "" is the cluster network.
	Network string `json:"network,omitempty"`
	// Channels is the number of connections beside the first; 0 has the first alone.
	Channels int `json:"channels,omitempty"`
	// Compression is that of the channels, "zstd" or "".
	Compression string `json:"compression,omitempty"`
	// MPTCP copies over multipath TCP where both sides have it. A migration then
	// outlives a cut network, but the last bytes, which the guest stands still for, arrive some
	// 200 ms late (measured: 4 to 20 ms from stop to resume over TCP, 200 to 260 ms over MPTCP). A
	// migration that breaks off leaves the guest where it was and can be repeated, so the default is without.
	MPTCP bool `json:"mptcp,omitempty"`
	// Postcopy: the guest may go on at the target before all of its memory is there.
	Postcopy bool `json:"postcopy,omitempty"`
}

// ForQEMU returns s as a source of version v can send it safely.
func (s Stream) ForQEMU(v qemubug.Version) Stream {
	if s.Secure && v.CrashesWithEncryptedChannels() {
		s.Channels, s.Compression = 0, ""
	}
	return s
}

// Defaults returns the knobs' usual values and their reasons.
func Defaults() Config {
	return Config{
		// Under TCG a guest needs about 100 ms to be translated anew on the target, and the
		// change of owner some 10 ms: 100 ms for the rest of the memory keeps the gap below 250 ms.
		Downtime:     100 * time.Millisecond,
		DowntimeStep: 100 * time.Millisecond,
		// Half a second is short enough for every TCP connection and for most people.
		MaxDowntime: 500 * time.Millisecond,
		Converge:    Throttle,
		// QEMU encrypts each page by itself, and on the first connection what it says of empty pages, too: that takes longer than to compress many pages and
		// encrypt them at once. A guest of 512 MiB that wrote 50 MiB/s moved in 1.0 s with this, 1.5 s without zstd; one that did nothing took
		// 1.9 to 2.6 s on one connection.
		Stream: Stream{Secure: true, Channels: 2, Compression: "zstd"},
		// 10 minutes move 64 GiB at 1 Gbit/s once.
		Limit: 10 * time.Minute,
		// TCP doubles the wait before each retransmission, so an outage of 30 s can stall a connection for 60 s.
		StallLimit: 90 * time.Second,
		// Ten times the largest downtime: by then it is the network, not the memory.
		SwitchoverLimit: 5 * time.Second,
		// The store answers or says that it has no quorum within a second; this allows several attempts.
		OwnershipLimit: 5 * time.Second,
		// A leader of the store is elected in two seconds, and a node that is lost is cut off after ten.
		SplitLimit: 30 * time.Second,
		// QEMU cannot answer while one of the guest's devices waits for a page. The stream tries to come through for a minute.
		LostLimit: 90 * time.Second,
	}
}
