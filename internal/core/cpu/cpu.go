// Package cpu computes the best CPU model that every node of a cluster supports, and the features that a node lacks for
// an incoming guest.
//
// It is pure: nodes report which of [Features] their accelerator offers. Features have QEMU's names.
//
// Invariant: a guest gets no feature that a possible migration target lacks. Start reading with [Baseline].
package cpu

import (
	"slices"
	"strings"
)

// level is an x86-64 microarchitecture level as Proxmox VE defines it. It includes the features of the lower levels.
type level struct {
	name     string
	features []string
}

func levels() []level {
	return []level{
		{"x86-64-v2", []string{"popcnt", "pni", "sse4.1", "sse4.2", "ssse3"}},
		{"x86-64-v2-AES", []string{"aes"}},
		{"x86-64-v3", []string{"avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave"}},
		{"x86-64-v4", []string{"avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"}},
	}
}

// Floor is the level that every node is assumed to support, and the default for guests.
const Floor = "x86-64-v2-AES"

// extras returns useful features outside the levels: those that speed up ciphers, copies and system calls, and those
// for CPU vulnerability mitigations. QEMU 7.2 knows them all, and they are migratable.
func extras() []string {
	return []string{
		"3dnowprefetch", "adx", "clflushopt", "clwb", "cx16", "erms", "fsgsbase", "fsrm", "gfni", "invpcid", "lahf-lm",
		"pcid", "pclmulqdq", "pdpe1gb",
		"rdpid", "rdrand", "rdseed", "rdtscp", "sha-ni", "smap", "smep", "umip", "vaes", "vpclmulqdq", "xgetbv1",
		"xsavec", "xsaveopt",
		"avx512-vpopcntdq", "avx512bitalg", "avx512ifma", "avx512vbmi", "avx512vbmi2", "avx512vnni",
		"amd-ssbd", "amd-stibp", "ibpb", "md-clear", "spec-ctrl", "ssbd", "stibp", "virt-ssbd",
	}
}

// Features returns all features that nodes compare: those of the levels in ascending order, then the extras.
func Features() []string {
	var out []string
	for _, l := range levels() {
		out = append(out, l.features...)
	}
	return append(out, extras()...)
}

// Of returns the features of a level, or nil if name is not a level.
func Of(name string) []string {
	var out []string
	for _, l := range levels() {
		out = append(out, l.features...)
		if l.name == name {
			return out
		}
	}
	return nil
}

// Level returns the highest level whose features are all in has, or "" if there is none.
func Level(has []string) string {
	best := ""
	for _, l := range levels() {
		if len(Lacking(l.features, has)) > 0 {
			break
		}
		best = l.name
	}
	return best
}

// Lacking returns the wanted features that are not offered.
func Lacking(wanted, offered []string) []string {
	var out []string
	for _, f := range wanted {
		if !slices.Contains(offered, f) {
			out = append(out, f)
		}
	}
	return out
}

// Node describes the CPU features that a node offers to guests.
type Node struct {
	Accel    string
	Features []string // nil if not reported
}

// Baseline returns the features that a guest using accel can have on every node that it can migrate to. A node that has
// not reported its features, or has done so for another accelerator, is assumed to have [Floor].
func Baseline(accel string, nodes []Node) []string {
	common := Of(Floor)
	for i, n := range slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool {
		return accel == kvm && n.Accel != kvm && n.Accel != ""
	}) {
		offers := n.Features
		if offers == nil || n.Accel != accel {
			offers = Of(Floor)
		}
		if i == 0 {
			common = slices.Clone(offers)
		}
		common = slices.DeleteFunc(common, func(f string) bool { return !slices.Contains(offers, f) })
	}
	return common
}

// A guest that uses kvm cannot migrate to a node without it.
const kvm = "kvm"

// Model returns QEMU's -cpu value for these features.
func Model(features []string) string {
	if len(features) == 0 {
		return base
	}
	return base + ",+" + strings.Join(features, ",+")
}

// base is the model that all levels extend: a 64-bit CPU from 2003.
const base = "qemu64"
