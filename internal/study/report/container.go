package report

import (
	"fmt"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/study/result"
)

func isContainer(e *result.Experiment) bool { return e.Container }

func isVM(e *result.Experiment) bool { return !e.Container }

// pair is a container experiment and the same one with a VM, which is empty if it has not run.
type pair struct{ vm, container *result.Experiment }

// pairs returns the container experiments of a kind that have a value of the metric.
func (d *document) pairs(all []*result.Experiment, kind result.Kind, metric string) (found []pair) {
	for _, e := range measured(all, metric) {
		if e.Kind != kind {
			continue
		}
		want := e.Spec
		want.Name, want.Runs, want.Container = "", 0, false
		same := d.study.Select(func(vm *result.Experiment) bool {
			s := vm.Spec
			if s.Name, s.Runs = "", 0; s.Kind == result.Stress {
				s.Kind = result.Migration
			}
			return s == want && len(vm.Trials) > len(vm.Errors())
		})
		found = append(found, pair{append(same, &result.Experiment{})[0], e})
	}
	return found
}

func (d *document) container(all []*result.Experiment) section {
	sec := section{
		title:      d.t("How does a container compare with a VM?", "Bagaimana kontainer dibandingkan dengan VM?"),
		slideTitle: d.t("Answer: containers and VMs", "Jawaban: kontainer dan VM"),
	}
	recoveries := d.pairs(all, result.Recovery, result.RecoveryS)
	migrations := d.pairs(all, result.Migration, result.RestartDowntimeMS)
	schedules := d.pairs(all, result.Availability, result.UptimePct)
	if len(recoveries) > 0 {
		p := recoveries[0]
		answer := d.t("After a power cut, the container responded again in a median of %s s",
			"Setelah listrik padam, kontainer kembali membalas dalam median %s s",
			p.container.Stats(result.RecoveryS).Median)
		if vm := p.vm.Stats(result.RecoveryS); vm.N > 0 {
			answer += d.t(", and the VM in %s s", ", dan VM dalam %s s", vm.Median)
		}
		sec.addAnswer(answer + " (" + d.storageName(p.container.Storage) + ").")
	}
	if restarts := result.Observed(result.RestartDowntimeMS, all...); restarts.N > 0 {
		sec.addAnswer(d.restartRemark(restarts))
	}
	d.answerLoss(&sec, all)
	if d.study.Preset == "" { // the benchmark has no VM
		d.compareGuests(&sec, migrations, recoveries, schedules)
	}
	for _, p := range schedules {
		d.compareAvailability(&sec, p)
	}
	d.containerCost(&sec, all)
	return sec
}

// restartRemark explains that the verdict on downtime does not apply to containers, which are restarted instead of
// migrated live.
func (d *document) restartRemark(restarts result.Stats) string {
	return d.t(
		"A container migrates with a restart, so the 1 s criterion for live migration does not apply to it; in %s, "+
			"it was down for up to %s ms.",
		"Kontainer bermigrasi dengan dimulai ulang, sehingga kriteria 1 s untuk migrasi langsung tidak berlaku "+
			"baginya; dalam %s, waktu hentinya mencapai %s ms.",
		d.count(restarts.N, "migration", "migrasi"), restarts.Max)
}

func (d *document) answerLoss(sec *section, all []*result.Experiment) {
	var parts []string
	for _, s := range d.study.Environment.Storages {
		on := slices.DeleteFunc(slices.Clone(all), func(e *result.Experiment) bool { return e.Storage != s.Name })
		if result.Observed(result.Acknowledged, on...).N > 0 {
			parts = append(parts, fmt.Sprintf("%s (%s)", d.lost(on...), d.storageName(s.Name)))
		}
	}
	if parts != nil {
		sec.addAnswer(d.t("Acknowledged writes that the container lost: %s.",
			"Penulisan terkonfirmasi kontainer yang hilang: %s.", d.join(parts)))
	}
}

func (d *document) compareGuests(sec *section, migrations, recoveries, schedules []pair) {
	name := d.t("Container", "Kontainer")
	rows := [][]string{{d.t("Measurement", "Pengukuran"), d.t("Storage", "Penyimpanan"), "VM", "n", name, "n"}}
	c, panels := &canvas{language: d.language}, 0
	top := c.legend(key{blue, "VM"}, key{orange, name})
	for _, m := range []struct {
		pairs             []pair
		name, unit        string
		vm, container     string // the metrics
		charted, recovers bool
	}{
		{
			migrations, d.t("Migration downtime", "Waktu henti migrasi"), "ms", result.DowntimeMS,
			result.RestartDowntimeMS, true, false,
		},
		{
			migrations, d.t("Migration total time", "Waktu total migrasi"), "ms", result.TotalMS, result.TotalMS,
			false, false,
		},
		{recoveries, d.t("Recovery", "Pemulihan"), "s", result.RecoveryS, result.RecoveryS, true, true},
		{
			schedules, d.t("Outage under the schedule", "Gangguan layanan pada jadwal"), "s", result.OutageS,
			result.OutageS, false, true,
		},
	} {
		var bars []bar
		for _, p := range m.pairs {
			storage, vm, own := d.storageName(p.container.Storage), p.vm.Stats(m.vm), p.container.Stats(m.container)
			rows = append(rows, []string{
				m.name + " (" + m.unit + ")", storage, d.spread(vm), strconv.Itoa(vm.N), d.spread(own),
				strconv.Itoa(own.N),
			})
			if m.recovers {
				rows = append(rows, []string{
					d.t("Lost writes", "Penulisan hilang"), storage, d.lost(p.vm), "", d.lost(p.container), "",
				})
			}
			if bars != nil {
				bars = append(bars, bar{})
			}
			bars = append(bars, d.statsBar(storage, blue, p.vm.Values(m.vm)),
				d.statsBar("", orange, p.container.Values(m.container)))
		}
		if m.charted && bars != nil {
			a := c.grid(panels, 2, top, 24+axisHeight+max(70, 20*float64(len(bars))))
			c.title(a.x+8, a.y+10, fromX, m.name)
			c.bars(area{a.x, a.y + 24, a.w - 20, a.h - 24}, bars, m.unit, 0)
			panels++
		}
	}
	if len(rows) == 1 {
		return
	}
	sec.paragraph(d.t(
		"A container shares the node's kernel, so it starts without booting one. It cannot be live-migrated: "+
			"it is shut down, and started on the target, which ends its processes and connections. "+
			"HA fences and recovers it like a VM, and its recovery and lost writes count in the verdict. "+
			"Its writer is the process that serves its volumes.",
		"Kontainer memakai kernel milik node, sehingga dapat dimulai tanpa boot kernel. Kontainer tidak dapat "+
			"dimigrasikan secara langsung: ia dimatikan, lalu dimulai di node tujuan, sehingga proses dan koneksinya "+
			"berakhir. HA melakukan fencing dan memulihkannya seperti VM, dan pemulihan serta penulisan yang hilang "+
			"ikut dinilai. Proses penulisnya adalah proses yang melayani volumenya."))
	if panels > 0 {
		sec.figure("containers", d.t("A VM and a container compared", "Perbandingan VM dan kontainer"), d.t(
			"The VM migrates live, and the container with a restart. Recovery follows a power cut. Bars are medians, "+
				"and dots are trials.",
			"VM bermigrasi secara langsung, sedangkan kontainer dengan dimulai ulang. Pemulihan diukur setelah "+
				"listrik padam. Batang menunjukkan median dan titik menunjukkan percobaan."), c)
	}
	sec.table("", d.t(
		"A VM and a container in the same experiments, one after the other. A dash means that the experiment was not "+
			"run with a VM.",
		"VM dan kontainer dalam eksperimen yang sama, secara bergantian. Tanda pisah berarti eksperimen itu tidak "+
			"dijalankan dengan VM."), rows)
}

func (d *document) compareAvailability(sec *section, p pair) {
	own, vm := p.container.Typical(result.UptimePct), p.vm.Typical(result.UptimePct)
	share := func(e *result.Experiment) string { return d.percent(e.Stats(result.UptimePct).Median, 1) }
	lanes := []lane{{d.t("Container", "Kontainer"), own.Series[result.GuestSeries]}}
	failures := d.count(max(0, len(own.Events)-1), "node failure", "kegagalan node")
	// On the user's cluster, the schedule depends on the faults that each run allowed.
	if vm != nil && slices.EqualFunc(vm.Events, own.Events, func(a, b result.Event) bool { return a.What == b.What }) {
		lanes = append([]lane{{"VM", vm.Series[result.GuestSeries]}}, lanes...)
		sec.addAnswer(d.t("Under the same schedule of %d s with %s and one migration, the VM was available for %s of "+
			"the time, and the container for %s.",
			"Pada jadwal yang sama selama %d s dengan %s dan satu migrasi, VM tersedia %s dari seluruh waktu, "+
				"dan kontainer %s.",
			p.container.Seconds, failures, share(p.vm), share(p.container)))
	} else {
		sec.addAnswer(d.t("Under a schedule of %d s with %s and one migration, the container was available for %s of "+
			"the time. No VM was measured under the same schedule.",
			"Pada jadwal selama %d s dengan %s dan satu migrasi, kontainer tersedia %s dari seluruh waktu. "+
				"Tidak ada VM yang diukur pada jadwal yang sama.",
			p.container.Seconds, failures, share(p.container)))
	}
	if len(own.Series[result.GuestSeries]) > 0 {
		c, events := d.scheduleChart(own.Events, lanes...)
		sec.figure("container-availability", d.t("Availability of a container", "Ketersediaan kontainer"), d.t(
			"Availability under this schedule: %s (fencing: %s). Each guest had a run of its own; "+
				"the marks are those of the container's.",
			"Ketersediaan pada jadwal berikut: %s (fencing: %s). Setiap guest diuji tersendiri; "+
				"tanda pada grafik berasal dari pengujian kontainer.",
			d.join(events), d.fencing(p.container.Fencing)), c)
	}
	sec.paragraph(d.t(
		"An availability of 97\u00a0%% for VMs and 94\u00a0%% for containers on Proxmox VE with Ceph is attributed to "+
			"Febriansyah and Prapanca (2024), %s. These figures were not checked against the paper. Availability "+
			"depends on the fault schedule, so they are not comparable with the results here.",
		"Ketersediaan 97\u00a0%% untuk VM dan 94\u00a0%% untuk kontainer pada Proxmox VE dengan Ceph disebut berasal "+
			"dari Febriansyah dan Prapanca (2024), %s. Angka tersebut belum dicocokkan dengan makalah aslinya. "+
			"Ketersediaan bergantung pada jadwal gangguan, sehingga angka itu tidak dapat dibandingkan dengan hasil "+
			"di sini.",
		"“Simulasi implementasi high availability server menggunakan Ceph pada Proxmox”, JINACS 6(1), 27–34"))
}

// containerCost presents the experiments of `sauh bench containers`.
func (d *document) containerCost(sec *section, all []*result.Experiment) {
	measures := append([]measure{
		{metric: result.StartMS, name: d.t("Start, until ping returns", "Start, hingga ping dibalas"), unit: "ms"},
		{
			metric: result.OverheadMiB, name: d.t("Memory overhead per container", "Overhead memori per kontainer"),
			unit: "MiB",
		},
		{
			metric: result.HelpersMiB, name: d.t("Of that, helper processes", "Di antaranya, proses pembantu"),
			unit: "MiB",
		},
		{metric: result.ServicesMiB, name: d.t("Of that, other processes", "Di antaranya, proses lain"), unit: "MiB"},
		{metric: result.KernelMiB, name: d.t("Of that, kernel", "Di antaranya, kernel"), unit: "MiB"},
	}, d.measures()...)
	costs := slices.DeleteFunc(slices.Clone(all), func(e *result.Experiment) bool {
		return !e.Baseline && e.Kind != result.Overhead
	})
	rows := [][]string{{d.t("Measurement", "Pengukuran"), "n", "Sauh", d.t("Bare LXC", "LXC murni")}}
	for _, m := range measures {
		if own := result.Pooled(m.metric, costs...); own.N > 0 {
			rows = append(rows, []string{
				m.name + " (" + m.unit + ")", strconv.Itoa(own.N), d.spread(own),
				d.spread(result.Pooled(result.Bare(m.metric), costs...)),
			})
		}
	}
	judge := func(value, limit float64) string {
		return d.outcome(map[bool]result.Outcome{true: result.Met, false: result.Missed}[value <= limit])
	}
	if own, bare := result.Pooled(result.StartMS, costs...), result.Pooled(result.Bare(result.StartMS),
		costs...); own.N > 0 && bare.N > 0 {
		sec.addAnswer(d.t("A start took %s ms, and %s ms with bare lxc-start. Sauh's own target of at most %d ms "+
			"more was %s.",
			"Start memakan waktu %s ms, dan %s ms dengan lxc-start murni. Target Sauh sendiri, "+
				"paling banyak %d ms lebih lama, %s.",
			own.Median, bare.Median, result.ContainerStartLimitMS,
			judge(own.Median-bare.Median, result.ContainerStartLimitMS)))
	}
	if own := result.Pooled(result.OverheadMiB, costs...); own.N > 0 {
		sec.addAnswer(d.t("The node needed %s MiB for each container, besides the container's own processes. "+
			"Sauh's own target of %d MiB was %s.",
			"Node membutuhkan %s MiB untuk setiap kontainer, di luar proses milik kontainer itu. "+
				"Target Sauh sendiri, %d MiB, %s.",
			own.Median, result.ContainerOverheadLimitMiB, judge(own.Median, result.ContainerOverheadLimitMiB)))
	}
	if own, bare := result.Pooled(result.WriteMiBPS, costs...), result.Pooled(result.Bare(result.WriteMiBPS),
		costs...); own.N > 0 && bare.N > 0 {
		sec.addAnswer(d.t("The container wrote %s MiB/s sequentially, and %s MiB/s on a plain loop mount.",
			"Kontainer menulis secara berurutan %s MiB/s, dan %s MiB/s pada loop mount biasa.",
			own.Median, bare.Median))
	}
	sec.table(d.t("The cost of a container", "Biaya sebuah kontainer"), d.t(
		"Bare LXC starts the same root file system from a plain loop mount, which is mounted "+
			"beforehand. The overhead is the proportional set size (PSS) of the containers' helper processes, "+
			"the growth of that of the node's other processes, and the growth of the machine's unreclaimable kernel "+
			"memory. It leaves out the page cache.",
		"LXC murni menjalankan sistem berkas root yang sama dari loop mount biasa, yang dipasang terlebih "+
			"dahulu. Overhead adalah proportional set size (PSS) proses pembantu kontainer, pertambahan PSS proses "+
			"lain di node, dan pertambahan memori kernel mesin yang tidak dapat diklaim kembali. "+
			"Page cache tidak dihitung."), rows)
}
