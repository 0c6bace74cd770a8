// Package ceph models a Ceph cluster as data: its configuration, its keys, and the output of its commands.
//
// It stores no disks (package storage/rbd does), runs no daemons (package daemons does, and cephtest for tests), and
// makes no decisions about failed nodes. DESIGN.md explains the timings. Start reading with [Shared].
package ceph

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
)

// newKey generates a secret in Ceph's encoding: its type (1, AES), its creation time (zero here), its length, and 16
// random bytes.
func newKey() string {
	const kind, length = 1, 16
	b := binary.LittleEndian.AppendUint16(nil, kind)
	b = append(b, make([]byte, 8)...)
	b = binary.LittleEndian.AppendUint16(b, length)
	secret := make([]byte, length)
	_, _ = rand.Read(secret) // never fails
	return base64.StdEncoding.EncodeToString(append(b, secret...))
}

// MonAddress returns the address vector of a monitor at a, for both messenger protocols.
func MonAddress(a netip.Addr) string {
	return fmt.Sprintf("[v2:%s,v1:%s]", netip.AddrPortFrom(a, 3300), netip.AddrPortFrom(a, 6789))
}

// Keyring returns a keyring with new keys for entities such as "client.admin" or "osd.0". A monitor that is created
// with it needs no `auth add` for them.
func Keyring(names ...string) string {
	caps := map[string][]string{
		"mon":    {"mon", "allow *"},
		"client": {"mon", "allow *", "osd", "allow *", "mgr", "allow *", "mds", "allow *"},
		"mgr":    {"mon", "allow profile mgr", "osd", "allow *", "mds", "allow *"},
		"osd":    {"mon", "allow profile osd", "osd", "allow *", "mgr", "allow profile osd"},
	}
	var b strings.Builder
	for _, name := range names {
		kind, _, _ := strings.Cut(name, ".")
		fmt.Fprintf(&b, "[%s]\n\tkey = %s\n", name, newKey())
		for i := 0; i < len(caps[kind]); i += 2 {
			fmt.Fprintf(&b, "\tcaps %s = %q\n", caps[kind][i], caps[kind][i+1])
		}
	}
	return b.String()
}
