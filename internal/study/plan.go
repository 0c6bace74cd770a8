package study

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// plan lists the experiments for a site (the lab or the user's cluster) in the order in which they run. Those that
// share a guest follow one another.
func plan(site testbed.Site, o Options) []result.Spec {
	pick := func(full, quick int) int {
		if o.Quick {
			return quick
		}
		return full
	}
	storages, methods := site.Storages(), site.FenceMethods()
	base := storages[0].Name
	migration := func(name, load string) result.Spec {
		return result.Spec{
			Name: "migration-" + name, Kind: result.Migration, Storage: base, Load: load, Runs: pick(7, 3),
		}
	}
	var all []result.Spec
	for _, name := range []string{"encrypted", "unencrypted"} {
		s := migration("baseline-"+name, result.Idle)
		s.Baseline, s.Insecure, s.Runs = true, name == "unencrypted", pick(30, 3)
		all = append(all, s)
	}
	stress := migration("stress", result.Writes)
	stress.Kind, stress.Runs = result.Stress, pick(50, 10)
	all = append(all, migration("idle", result.Idle), migration("video", result.Video),
		migration("file", result.Download), stress)
	for _, rate := range []int{10, 50, 200} {
		s := migration("dirty-"+strconv.Itoa(rate), result.Dirty)
		s.DirtyMiBPS = rate
		all = append(all, s)
	}
	// A BMC is what the manual recommends, and every storage can use it.
	recommended := methods[max(0, slices.Index(methods, pveconf.FenceRedfish))]
	for _, q := range []struct {
		name  string
		fault result.Fault
	}{
		{"link", result.LinkCut},
		{"isolated", result.CablePull},
		{"one-way", result.OneWay},
		{"majority", result.MajorityOff},
	} {
		all = append(all, result.Spec{
			Name: "quorum-" + q.name, Kind: result.Quorum, Storage: base, Fault: q.fault, Fencing: methods[0],
			Runs: pick(3, 1),
		})
	}
	recoveries := func(storage, method string) {
		for _, fault := range []result.Fault{result.PowerCut, result.CablePull, result.Hang} {
			if o.Quick && o.Only == nil && fault != result.PowerCut && method != methods[0] && method != recommended {
				continue
			}
			all = append(all, result.Spec{
				Name: strings.TrimSuffix(fmt.Sprintf("recovery-%s-%s", fault, method), "-"+result.FenceConfigured),
				Kind: result.Recovery, Storage: storage, Fault: fault, Fencing: method, Runs: pick(3, 1),
			})
		}
	}
	for _, method := range methods {
		if method != pveconf.FenceCeph {
			recoveries(base, method)
		}
	}
	groupSize := pick(10, 3)
	// each cloud image guest needs four times the memory of the built-in test guest, and minutes to boot
	if o.Image != "" {
		groupSize = 3
	}
	// The integrity workload (verified parallel disk writes) has experiments of its own, so that it does not affect the
	// times of the others.
	integrity := func(migration, recovery string, s result.Storage, container bool) {
		spec := result.Spec{
			Kind: result.Migration, Storage: s.Name, Container: container, Load: result.ParallelWrites,
			Runs: pick(2, 1),
		}
		spec.Name = migration
		if all = append(all, spec); s.Shared || s.Replicated {
			spec.Name, spec.Kind, spec.Fault, spec.Fencing = recovery, result.Recovery, result.PowerCut, recommended
			all = append(all, spec)
		}
	}
	compared := func(s result.Storage) bool { return o.Cluster != nil || slices.Contains(o.Storages, s.Name) }
	containers := func(name string, s result.Storage) {
		all = append(all, result.Spec{
			Name: name + "-migration", Kind: result.Migration, Container: true, Storage: s.Name, Load: result.Writes,
			Runs: pick(5, 2),
		})
		if s.Shared || s.Replicated {
			all = append(all, result.Spec{
				Name: name + "-recovery", Kind: result.Recovery, Container: true, Storage: s.Name,
				Fault:   result.PowerCut,
				Fencing: recommended, Runs: pick(3, 1),
			})
		}
	}
	availability := result.Spec{
		Name: "recovery-availability", Kind: result.Availability, Storage: base, Fault: result.PowerCut,
		Fencing: recommended, Seconds: pick(300, 60), Runs: 1,
	}
	all = append(all, availability)
	if !compared(storages[0]) {
		integrity("migration-integrity", "recovery-integrity", storages[0], false)
	}
	containers("container", storages[0])
	availability.Name, availability.Container = "container-availability", true
	all = append(all, availability)
	integrity("container-integrity-migration", "container-integrity-recovery", storages[0], true)
	all = append(all, result.Spec{Name: "ksm", Kind: result.KSM, Storage: base, Guests: groupSize, Runs: 1})
	for _, s := range storages {
		if !compared(s) {
			continue
		}
		name := "storage-" + s.Name
		all = append(all, result.Spec{
			Name: name + "-migration", Kind: result.Migration, Storage: s.Name, Load: result.Writes, Runs: pick(5, 2),
		})
		if s.Shared || s.Replicated {
			all = append(all, result.Spec{
				Name: name + "-recovery", Kind: result.Recovery, Storage: s.Name, Fault: result.PowerCut,
				Fencing: recommended, Runs: pick(3, 1),
			})
		}
		if s.Type == "rbd" && slices.Contains(methods, pveconf.FenceCeph) {
			recoveries(s.Name, pveconf.FenceCeph)
		}
		all = append(all, result.Spec{Name: name + "-io", Kind: result.IO, Storage: s.Name, Runs: pick(5, 2)})
		integrity(name+"-integrity-migration", name+"-integrity-recovery", s, false)
		if s.Name != base && (!o.Quick || o.Only != nil) {
			containers("container-"+name, s)
			integrity("container-"+name+"-integrity-migration", "container-"+name+"-integrity-recovery", s, true)
		}
	}
	for i := range all {
		all[i].Runs = cmp.Or(o.Runs, all[i].Runs)
	}
	return all
}

// selectExperiments keeps the experiments that match an entry of only. An entry matches the first hyphen-separated
// words of an experiment's name, or its topic (see [result.Spec.Topic]).
func selectExperiments(all []result.Spec, only []string) ([]result.Spec, error) {
	if only == nil {
		return all, nil
	}
	selects := func(name string, s result.Spec) bool {
		if strings.HasSuffix(name+result.SyncSuffix, "storage-"+s.Storage) { // storage-zfs does not select zfs-sync
			return false
		}
		return strings.HasPrefix(s.Name+"-", name+"-") || s.Topic() == name
	}
	for _, name := range only {
		if !slices.ContainsFunc(all, func(s result.Spec) bool { return selects(name, s) }) {
			return nil, model.Invalidf("only", "no experiment is named %q: use quorum, migration, recovery, storage, "+
				"container, integrity, ksm, or a name that --list prints; --storage adds the experiments of other "+
				"storages", name)
		}
	}
	return slices.DeleteFunc(all, func(s result.Spec) bool {
		return !slices.ContainsFunc(only, func(name string) bool { return selects(name, s) })
	}), nil
}

// skipReason returns why an experiment cannot run, or "".
func skipReason(site testbed.Site, s result.Spec) string {
	err := site.Check(s)
	if err == nil && s.Load == result.Video {
		err = provision.CheckPrograms(provision.Program{Name: "ffmpeg", Package: "ffmpeg"})
	}
	for _, storage := range site.Storages() {
		if storage.Name == s.Storage && s.InjectsFaults() && !storage.Shared && !storage.Replicated {
			err = fmt.Errorf("a guest on the local storage %s cannot be recovered: add a shared one to --storage",
				s.Storage)
		}
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// estimate is the time for one trial on two cores without KVM. Progress scales it by the speed so far.
func estimate(s result.Spec) time.Duration {
	seconds := map[result.Kind]int{
		result.Migration: 5, result.Stress: 3, result.Drain: 15 * s.Guests, result.Quorum: 30, result.Recovery: 28,
		result.Availability: s.Seconds + 5, result.IO: 8, result.KSM: 20 + 8*s.Guests,
		result.Start: 2, result.Overhead: 10 + 4*s.Guests,
	}[s.Kind]
	if s.Container && s.Kind == result.Recovery { // a container needs no time to boot
		seconds -= 10
	}
	if s.Load == result.ParallelWrites { // creating a separate guest, and verifying its disk
		seconds += 10
	}
	if s.Baseline || s.Load == result.Download {
		seconds *= 2
	}
	return time.Duration(seconds) * time.Second
}
