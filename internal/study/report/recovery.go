package report

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/study/result"
)

func (d *document) recoveryName(e *result.Experiment) string {
	name := d.fault(e.Fault)
	if e.Leader {
		name += d.t(" of the leader", " pada leader")
	}
	if e.Fencing == result.FenceConfigured {
		return name
	}
	return name + ", " + d.fencing(e.Fencing)
}

// recoveryBar splits the median trial into its steps.
func (d *document) recoveryBar(label string, e *result.Experiment) bar {
	t := e.Typical(result.RecoveryS)
	b := bar{label: label, colors: []string{yellow, orange, violet, grey}, text: d.number(t.Values[result.RecoveryS])}
	for _, metric := range []string{result.DetectionS, result.FencingS, result.StartS, result.BootS} {
		b.parts = append(b.parts, t.Values[metric])
	}
	return b
}

func (d *document) recoveryChart(bars []bar) *canvas {
	return d.barChart(bars, d.t("seconds from the fault until ping returns",
		"detik sejak gangguan hingga ping kembali"), result.RecoveryLimitS,
		key{yellow, d.t("Detection", "Deteksi")}, key{orange, "Fencing"},
		key{violet, d.t("Start of QEMU", "Start QEMU")}, key{grey, d.t("Guest boot", "Boot guest")})
}

// fencedBy lists the methods that succeeded.
func (d *document) fencedBy(e *result.Experiment) string {
	var methods []string
	for _, t := range e.Trials {
		if name := d.fencing(t.FencedBy); name != "" && !slices.Contains(methods, name) {
			methods = append(methods, name)
		}
	}
	return cmp.Or(strings.Join(methods, ", "), "–")
}

func (d *document) recovery(all []*result.Experiment) section {
	sec := section{
		title:      d.t("How fast does HA recover?", "Seberapa cepat HA memulihkan guest?"),
		slideTitle: d.t("Answer: recovery time", "Jawaban: waktu pemulihan"),
	}
	if times := result.Observed(result.RecoveryS, all...); times.N > 0 {
		against := d.t("below the limit of 2 minutes", "di bawah batas 2 menit")
		if times.Max >= result.RecoveryLimitS {
			against = d.t("which exceeds the limit of 2 minutes", "yang melampaui batas 2 menit")
		}
		count := d.count(times.N, "trial", "percobaan")
		if len(measured(all, result.UptimePct)) > 0 && times.N > 1 {
			count += d.t(", including the fault schedule", ", termasuk jadwal gangguan")
		}
		answer := d.t("In %s, the longest outage was %s s, %s.", "Dalam %s, gangguan layanan terlama adalah %s s, %s.",
			count, times.Max, against)
		if good := result.Pooled(result.RecoveryS, all...); good.N > 0 {
			answer += " " + d.t("Ping returned after a median of %s s.", "Ping kembali dibalas setelah %s s (median).",
				good.Median)
		}
		sec.addAnswer(answer)
	}
	single := slices.DeleteFunc(measured(all, result.RecoveryS), func(e *result.Experiment) bool {
		return e.Kind != result.Recovery
	})
	if len(single) > 0 {
		d.recoveries(&sec, single)
	}
	for _, e := range measured(all, result.UptimePct) {
		d.availability(&sec, e)
	}
	return sec
}

func (d *document) recoveries(sec *section, all []*result.Experiment) {
	slices.SortStableFunc(all, func(a, b *result.Experiment) int {
		order := []result.Fault{result.PowerCut, result.CablePull, result.Hang}
		return slices.Index(order, a.Fault) - slices.Index(order, b.Fault)
	})
	var bars []bar
	rows := [][]string{{
		d.t("Fault and fence method", "Gangguan dan metode fence"), "n", d.t("Detection", "Deteksi"), "Fencing",
		"Start", "Boot",
		"Total", d.t("Fenced by", "Di-fence oleh"), d.t("Lost writes", "Penulisan hilang"),
	}}
	own := func(e *result.Experiment) float64 {
		var times []float64
		for i, total := range e.Values(result.RecoveryS) {
			if boots := e.Values(result.BootS); i < len(boots) {
				times = append(times, total-boots[i])
			}
		}
		return result.Describe(times).Median
	}
	for _, e := range all {
		bars = append(bars, d.recoveryBar(d.recoveryName(e), e))
		row := []string{d.recoveryName(e), strconv.Itoa(e.Stats(result.RecoveryS).N)}
		for _, metric := range []string{result.DetectionS, result.FencingS, result.StartS, result.BootS} {
			row = append(row, d.fixed(e.Stats(metric).Median, 1))
		}
		rows = append(rows, append(row, d.spread(e.Stats(result.RecoveryS)), d.fencedBy(e), d.lost(e)))
	}
	byOwn := func(a, b *result.Experiment) int { return cmp.Compare(own(a), own(b)) }
	if fast, slow := slices.MinFunc(all, byOwn), slices.MaxFunc(all, byOwn); fast != slow {
		sec.addAnswer(d.t("Sauh's part, until QEMU starts elsewhere, took from %s s (%s) to %s s (%s).",
			"Waktu yang dibutuhkan Sauh hingga QEMU dimulai di node lain berkisar antara %s s (%s) dan %s s (%s).",
			own(fast), lower(d.recoveryName(fast)), own(slow), lower(d.recoveryName(slow))))
	}
	sec.addAnswer(d.t("The guest's own boot took a median of %s s.",
		"Boot guest itu sendiri memakan waktu median %s s.", result.Observed(result.BootS, all...).Median))
	sec.paragraph(d.t(
		"Before HA restarts a guest, it must be certain that the failed node can no longer write to the guest's "+
			"disk. Without a fence device, it waits for the node's lease to expire. A BMC (Redfish, "+
			"IPMI) or a Ceph blocklist entry gives that certainty sooner. A cable pull disconnects both networks; "+
			"on a hung node, the processes stop while the power stays on.",
		"Sebelum memulai ulang guest, HA harus yakin bahwa node yang gagal tidak dapat lagi menulis ke disk guest. "+
			"Tanpa perangkat fence, HA menunggu lease node itu berakhir. BMC (Redfish, IPMI) atau blocklist Ceph "+
			"memberikan kepastian itu lebih cepat. Kabel dicabut berarti kedua jaringan terputus; pada node macet, "+
			"proses berhenti sementara daya tetap menyala."))
	sec.figure("recovery", d.t("Recovery by fault and fence method", "Pemulihan per gangguan dan metode fence"), d.t(
		"The steps of the median recovery for each fault and fence method. The criterion is 120 s.",
		"Tahapan pemulihan median untuk setiap gangguan dan metode fence. Kriterianya 120 s."), d.recoveryChart(bars))
	sec.table("", d.t("Recovery times in seconds. The lease applies whenever a fence device is not faster.",
		"Waktu pemulihan dalam detik. Lease berlaku setiap kali perangkat fence tidak lebih cepat."), rows)
}

// scheduleChart shows when guests responded under a fault schedule. It also returns a description of each event.
func (d *document) scheduleChart(events []result.Event, lanes ...lane) (c *canvas, words []string) {
	c = &canvas{language: d.language, height: 130 + 40*float64(len(lanes))}
	c.legend(key{green, d.t("Guest responds", "Guest membalas")}, key{yellow, d.t("No reply", "Tidak ada balasan")})
	x := c.lanes(area{0, 72, chartWidth, c.height - 72}, lanes, events, d.t("seconds", "detik"))
	for i, event := range events {
		name, y := d.fault(result.Fault(event.What)), 40+17*float64(i%2)
		c.line(ink, 1.2, true, [2]float64{x.at(event.At), y - 6}, [2]float64{x.at(event.At), 70})
		c.text(x.at(event.At)+5, y, fromX, ink, name)
		words = append(words, d.t("%s at %s s", "%s pada detik ke-%s", lower(name), math.Round(event.At)))
	}
	return c, words
}

func (d *document) availability(sec *section, e *result.Experiment) {
	t := e.Typical(result.UptimePct)
	responds := t.Series[result.GuestSeries]
	if len(responds) == 0 {
		return
	}
	c, events := d.scheduleChart(t.Events, lane{"Guest", responds})
	period := math.Round(responds[len(responds)-1][0])
	sec.figure("availability", d.t("Availability under a fault schedule", "Ketersediaan pada jadwal gangguan"), d.t(
		"Availability under this schedule: %s (fencing: %s). Each fault is repaired after the recovery. "+
			"Pauses over 100 ms count as outages.",
		"Ketersediaan pada jadwal berikut: %s (fencing: %s). Setiap gangguan diperbaiki setelah pemulihan. "+
			"Jeda di atas 100 ms dihitung sebagai gangguan layanan.",
		d.join(events), d.fencing(e.Fencing)), c)
	sec.addAnswer(d.t("Over %s s with %s and one migration, the guest was available for %s of the time (n = %d).",
		"Selama %s s dengan %s dan satu migrasi, guest tersedia %s dari seluruh waktu (n = %d).",
		period, d.count(len(t.Events)-1, "node failure", "kegagalan node"),
		d.percent(e.Stats(result.UptimePct).Median, 1), e.Stats(result.UptimePct).N))
	const month = 30 * 24 * 3600
	sec.addAnswer(d.t("By extrapolation, one such failure per month would leave an availability of %s.",
		"Berdasarkan ekstrapolasi, satu kegagalan seperti itu per bulan menghasilkan ketersediaan %s.",
		d.percent(100*(1-e.Stats(result.RecoveryS).Max/month), 4)))
}
