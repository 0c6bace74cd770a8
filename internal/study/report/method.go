package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
)

func (d *document) method() section {
	s, env := d.study, d.study.Environment
	sec := section{title: d.t("Method", "Metode")}
	if s.Lab() {
		sec.paragraph(d.t(
			"Three nodes ran on one machine, each in its own Linux namespaces, with two NICs on two virtual "+
				"switches, a watchdog and a simulated BMC. The nodes ran the production program with its default "+
				"settings.",
			"Tiga node berjalan pada satu mesin, masing-masing dalam namespace Linux tersendiri, "+
				"dengan dua NIC pada dua switch virtual, sebuah watchdog, dan BMC simulasi. Setiap node menjalankan "+
				"program produksi dengan pengaturan bawaan."))
	} else {
		sec.paragraph(d.t(
			"The study used the cluster %s through its API, and changed neither its storages nor its fence "+
				"devices (%s).",
			"Studi ini menggunakan klaster %s melalui API, tanpa mengubah penyimpanan maupun perangkat fence-nya (%s).",
			env.Cluster, cmp.Or(strings.Join(env.FenceMethods, ", "), d.t("none", "tidak ada"))))
	}
	guest := d.t("a minimal Linux probe guest", "guest probe Linux minimal")
	if s.Settings.Image != "" {
		guest = d.t("the cloud image %s, configured by cloud-init,",
			"image cloud %s yang dikonfigurasi oleh cloud-init,", s.Settings.Image)
	}
	guests := d.t("The test guest was %s with one vCPU and %d MiB of memory.",
		"Guest uji adalah %s dengan satu vCPU dan memori %d MiB.",
		guest, s.Settings.MemoryMiB)
	if d.ran(isContainer) {
		container := d.t("The container experiments used an unprivileged LXC container that runs only the probe's "+
			"services.",
			"Eksperimen kontainer memakai kontainer LXC tanpa hak istimewa (unprivileged) yang hanya menjalankan "+
				"layanan probe.")
		if guests += " " + container; !d.ran(isVM) {
			guests = container
		}
	}
	sec.paragraph(d.t(
		"%s Probes on the machine “%s” measured it from outside, as a "+
			"user would experience it. Tables give the median, the range in parentheses, and the number of trials n. "+
			"Failed trials are listed in the appendix and are left out of the medians.",
		"%s Probe pada mesin “%s” mengukurnya dari luar, sebagaimana "+
			"dialami pengguna. Tabel menyajikan median, rentang dalam tanda kurung, dan jumlah percobaan n. "+
			"Percobaan yang gagal dicantumkan di lampiran dan tidak diikutkan dalam median.",
		guests, env.Host.Name))
	if len(env.Nodes) > 0 {
		sec.figure("topology", d.t("Topology", "Topologi"), d.t(
			"Every node is connected to both networks. Heartbeats and the configuration store use both at once, "+
				"and live migration uses the cluster network.",
			"Setiap node terhubung ke kedua jaringan. Heartbeat dan penyimpanan konfigurasi memakai keduanya "+
				"sekaligus, sedangkan migrasi langsung memakai jaringan klaster."), d.topology())
	}
	sec.table(d.t("Machines and versions", "Mesin dan versi"), d.t("Machines and versions.", "Mesin dan versi."),
		d.machines())
	if versions := d.lxcVersions(); versions != "" && d.ran(isContainer) {
		sec.paragraph(d.t("The nodes ran LXC %s.", "Node menjalankan LXC %s.", versions))
	}
	sec.table(d.t("Storage configuration", "Konfigurasi penyimpanan"),
		d.t("Storage configuration.", "Konfigurasi penyimpanan."), d.storages())
	rows := [][]string{{d.t("Term", "Istilah"), d.t("How it is measured", "Cara pengukuran")}}
	for _, def := range d.definitions(d.ran(hasParallelWrites)) {
		rows = append(rows, []string{def.Term, def.Text})
	}
	sec.table("", d.t("Definitions.", "Definisi."), rows)
	sec.blocks = append(sec.blocks, block{
		title: d.t("How it was measured", "Cara pengukuran"), slideOnly: true, items: []string{
			d.t("Ping: a UDP echo every 10 ms, from outside the guest.",
				"Ping: echo UDP setiap 10 ms, dari luar guest."),
			d.t("Downtime: the longest time without a reply during a migration.",
				"Waktu henti: jeda terlama tanpa balasan selama migrasi."),
			d.t("Recovery: from the fault until the guest replies from another node.",
				"Pemulihan: sejak gangguan hingga guest membalas dari node lain."),
			d.t("Data loss: every acknowledged write is read back from the disk.",
				"Kehilangan data: setiap penulisan terkonfirmasi dibaca kembali dari disk."),
			d.t("Quorum: every node is polled once per second.", "Kuorum: setiap node diperiksa sekali per detik."),
		},
	})
	sec.blocks = append(sec.blocks, block{title: d.t("Terms", "Istilah"), items: []string{
		d.t("Quorum: a majority of the nodes. Only a majority may change the cluster.",
			"Kuorum: mayoritas node. Hanya mayoritas yang boleh mengubah klaster."),
		d.t("Split brain: two nodes run the same guest, and both write to its disk.",
			"Split brain: dua node menjalankan guest yang sama, dan keduanya menulis ke disknya."),
		d.t("High availability (HA): the guests of a failed node are restarted on another one.",
			"Ketersediaan tinggi (HA): guest dari node yang gagal dimulai ulang di node lain."),
		d.t("Fencing: making sure that a failed node can no longer write.",
			"Fencing: memastikan node yang gagal tidak dapat menulis lagi."),
		d.t("Lease: a node's permission to run HA guests, which expires unless the majority renews it.",
			"Lease: izin bagi node untuk menjalankan guest HA, yang berakhir jika tidak diperpanjang oleh mayoritas."),
		d.t("BMC: a server's remote power switch, controlled through Redfish or IPMI.",
			"BMC: sakelar daya jarak jauh pada server, dikendalikan lewat Redfish atau IPMI."),
	}})
	return sec
}

func (d *document) machines() [][]string {
	env := d.study.Environment
	hardware := func(cpu string, cores int, memoryMiB int64) string {
		return fmt.Sprintf("%s, %s, %s GiB", cpu, d.count(cores, "core", "inti"), d.fixed(float64(memoryMiB)/1024, 0))
	}
	accel := func(name string) string {
		return cmp.Or(map[string]string{"kvm": "KVM", "tcg": d.t("TCG (emulation)", "TCG (emulasi)")}[name], name, "–")
	}
	if h := env.Host; d.study.Lab() {
		return [][]string{
			{d.t("Component", "Komponen"), d.t("Value", "Nilai")},
			{d.t("Machine", "Mesin"), hardware(h.CPU, h.Cores, h.MemoryMiB)},
			{d.t("System", "Sistem"), h.System + ", Linux " + h.Kernel},
			{"Sauh", fmt.Sprintf("%s (%s)", h.Sauh, h.Commit)},
			{"QEMU", cmp.Or(h.QEMU, "–")},
			{d.t("Accelerator", "Akselerator"), accel(h.Accel)},
			{
				d.t("Load average", "Beban rata-rata"),
				d.t("%s at the start, %s at the end", "%s di awal, %s di akhir", h.LoadBegin, h.LoadEnd),
			},
		}
	}
	rows := [][]string{{"Node", d.t("Machine", "Mesin"), "Linux", "Sauh", "QEMU", d.t("Accelerator", "Akselerator")}}
	for _, n := range env.Nodes {
		rows = append(rows, []string{
			n.Name, hardware(n.CPU, n.Cores, n.MemoryMiB), n.Kernel, n.Sauh, n.QEMU, accel(n.Accel),
		})
	}
	return rows
}

func (d *document) lxcVersions() string {
	var all []string
	for _, n := range d.study.Environment.Nodes {
		if n.LXC != "" && !slices.Contains(all, n.LXC) {
			all = append(all, n.LXC)
		}
	}
	return d.join(all)
}

// usedStorages are those that have an experiment.
func (d *document) usedStorages() []result.Storage {
	return slices.DeleteFunc(slices.Clone(d.study.Environment.Storages), func(s result.Storage) bool {
		return !slices.ContainsFunc(d.study.Experiments, func(e *result.Experiment) bool { return e.Storage == s.Name })
	})
}

func (d *document) storages() [][]string {
	rows := [][]string{
		{d.t("Storage", "Penyimpanan"), d.t("Type", "Tipe"), d.t("Layout", "Susunan"), d.t("Settings", "Pengaturan")},
	}
	for _, s := range d.usedStorages() {
		layout := d.t("On one node", "Pada satu node")
		switch {
		case s.Synchronous:
			layout = d.t("A pool on each node; synchronous replication to one other node",
				"Satu pool per node; replikasi sinkron ke satu node lain")
		case s.Replicated:
			layout = d.t("A pool on each node; asynchronous replication every 10 s",
				"Satu pool per node; replikasi asinkron setiap 10 s")
		case s.Type == "rbd" && d.study.Lab():
			layout = d.t("One OSD per node; three synchronous replicas", "Satu OSD per node; tiga replika sinkron")
		case s.Type == "nfs" && d.study.Lab():
			layout = d.t("One NFS server outside the nodes", "Satu server NFS di luar node")
		case s.Shared:
			layout = d.t("Shared by the nodes", "Dipakai bersama oleh semua node")
		}
		var options []string
		for _, name := range slices.Sorted(maps.Keys(s.Options)) {
			options = append(options, name+"="+s.Options[name])
		}
		rows = append(rows, []string{d.storageName(s.Name), s.Type, layout, strings.Join(options, ", ")})
	}
	return rows
}

// Definitions say in English how each figure is measured.
func Definitions() []journal.Definition { return language{}.definitions(true) }

func (l language) definitions(integrity bool) []journal.Definition {
	all := []journal.Definition{
		{Term: "Ping", Text: l.t(
			"A UDP echo request every 10 ms, whether or not the previous one was answered. Unlike ICMP, "+
				"the reply comes from a program in the guest. Requests that wait in a queue while the guest is "+
				"paused are late, not lost.",
			"Permintaan echo UDP setiap 10 ms, tanpa menunggu balasan sebelumnya. Berbeda dengan ICMP, "+
				"balasannya berasal dari program di dalam guest. Permintaan yang mengantre selama guest dijeda "+
				"dihitung terlambat, bukan hilang.")},
		{Term: l.t("Quorum", "Kuorum"), Text: l.t(
			"Every node is polled once per second. An error, or no response within 10 s, counts as no quorum. "+
				"Normal operation is all the time except from the injection of a fault until the cluster is "+
				"healthy again.",
			"Setiap node diperiksa sekali per detik. Galat, atau tidak ada respons dalam 10 s, "+
				"dihitung sebagai tanpa kuorum. Operasi normal mencakup seluruh waktu, kecuali sejak gangguan "+
				"diberikan hingga klaster sehat kembali.")},
		{Term: l.t("Downtime", "Waktu henti"), Text: l.t(
			"The longest interval between two ping replies, from the start of a migration until 1 s after its end. "+
				"Nothing is subtracted, so the least possible value is 10 ms.",
			"Selang terlama antara dua balasan ping, sejak migrasi dimulai hingga 1 s setelah selesai. Tidak ada yang "+
				"dikurangkan, sehingga nilai terkecil yang mungkin adalah 10 ms.")},
		{Term: l.t("Total time", "Waktu total"), Text: l.t(
			"From the request for a migration until its task has finished, including the start of the target's QEMU "+
				"and the exit of the source's.",
			"Sejak permintaan migrasi hingga tugasnya selesai, termasuk memulai QEMU di tujuan dan mengakhiri QEMU "+
				"di asal.")},
		{Term: l.t("Recovery", "Pemulihan"), Text: l.t(
			"From a fault until the first ping reply of the restarted guest. Detection lasts until another node "+
				"lists the failed one as offline, fencing until it is fenced, start until the new QEMU runs, "+
				"and boot until the reply. The first two are polled every 100 ms.",
			"Sejak gangguan hingga balasan ping pertama dari guest yang dimulai ulang. Deteksi berlangsung hingga "+
				"node lain menyatakan node itu offline, fencing hingga node itu di-fence, start hingga QEMU baru "+
				"berjalan, dan boot hingga balasan tiba. Dua tahap pertama diperiksa setiap 100 ms.")},
		{Term: l.t("Lost writes", "Penulisan hilang"), Text: l.t(
			"The ledger: a client sends 20 numbered records per second. The guest writes each one synchronously, "+
				"and then acknowledges it. Afterwards, every acknowledged record is compared with the disk. "+
				"A record with other content, as a second writer would leave it, counts as lost too.",
			"Ledger: klien mengirim 20 record bernomor per detik. Guest menulis setiap record secara sinkron, "+
				"lalu mengonfirmasinya. Setelah itu, setiap record terkonfirmasi dibandingkan dengan isi disk. "+
				"Record yang isinya berbeda, misalnya akibat proses penulis kedua, juga dihitung hilang.")},
		{Term: l.t("Writers", "Proses penulis"), Text: l.t(
			"The guest's QEMU processes on all nodes that are not frozen, counted every 50 ms during a fault. "+
				"Only the lab can count them; on other clusters, the records and the cluster's duplicate guest alarm "+
				"would reveal a second writer.",
			"Proses QEMU milik guest di semua node yang tidak dibekukan, dihitung setiap 50 ms selama gangguan. "+
				"Hanya lab yang dapat menghitungnya; pada klaster lain, proses penulis kedua akan terungkap oleh "+
				"record dan alarm guest ganda.")},
	}
	if !integrity {
		return all
	}
	return append(all, journal.Definition{Term: l.t("Integrity workload", "Beban integritas"), Text: l.t(
		"Parallel writers overwrite, zero, discard and flush blocks that are scattered over a sparse disk with old "+
			"data. A container uses a file. After each migration or power cut, the guest reads these blocks and the "+
			"old data back, and each is compared with what the acknowledgments allow. After a restart, "+
			"only flushed writes must be present.",
		"Beberapa penulis serentak menimpa, menolkan, membuang (discard), dan mem-flush blok yang tersebar pada disk "+
			"sparse berisi data lama. Kontainer memakai sebuah berkas. Setelah setiap migrasi atau pemadaman, "+
			"guest membaca kembali blok tersebut beserta data lama, dan masing-masing dibandingkan dengan isi yang "+
			"sah menurut konfirmasi. Setelah guest dimulai ulang, hanya penulisan yang sudah di-flush yang "+
			"wajib ada.")})
}

// ran reports whether a matching experiment has a trial.
func (d *document) ran(match func(*result.Experiment) bool) bool {
	return slices.ContainsFunc(d.study.Experiments, func(e *result.Experiment) bool {
		return len(e.Trials) > 0 && match(e)
	})
}

func (d *document) threats() section {
	s, env := d.study, d.study.Environment
	var items []string
	add := func(applies bool, english, indonesian string, args ...any) {
		if applies {
			items = append(items, d.t(english, indonesian, args...))
		}
	}
	fewest := 0
	for _, e := range s.Experiments {
		if n := len(e.Trials) - len(e.Errors()); n > 0 && (fewest == 0 || n < fewest) {
			fewest = n
		}
	}
	emulated := slices.ContainsFunc(env.Nodes, func(n result.Node) bool { return n.Accel == "tcg" })
	add(emulated && d.ran(isVM),
		"Guests were emulated, without KVM. They boot and resume much more slowly than on a real server.",
		"Guest diemulasikan tanpa KVM, sehingga proses boot dan resume-nya jauh lebih lambat daripada di server nyata.")
	add(emulated && d.ran(isVM) && d.ran(isContainer),
		"Containers ran at native speed while VMs were emulated, so the comparison favors containers.",
		"Kontainer berjalan dengan kecepatan asli sedangkan VM diemulasikan, sehingga perbandingannya menguntungkan "+
			"kontainer.")
	add(d.ran(isContainer), "The probe container starts a single program. A container with systemd and services "+
		"takes longer to stop and start.",
		"Kontainer probe hanya menjalankan satu program. Kontainer dengan systemd dan berbagai layanan lebih lama "+
			"berhenti dan dimulai.")
	add(s.Lab(),
		"Nodes, guests, storage and probes shared %s and one disk. The networks had no bandwidth limit or latency.",
		"Node, guest, penyimpanan, dan probe berbagi %s dan satu disk. Jaringannya tanpa pembatasan bandwidth dan "+
			"tanpa latensi tambahan.",
		d.count(env.Host.Cores, "core", "inti"))
	add(s.Lab(),
		"A simulated power cut does not erase the host's disk cache, and simulated BMCs respond faster than real ones.",
		"Pemadaman simulasi tidak menghapus cache disk host, dan BMC simulasi merespons lebih cepat daripada "+
			"BMC nyata.")
	add(s.Lab() && d.ran(func(e *result.Experiment) bool { return strings.HasPrefix(e.Storage, "zfs") }),
		"The lab runs ZFS in user space (zfs-fuse), so its I/O figures do not represent OpenZFS.",
		"Lab menjalankan ZFS di ruang pengguna (zfs-fuse), sehingga angka I/O-nya tidak mewakili OpenZFS.")
	add(slices.ContainsFunc(d.usedStorages(), func(s result.Storage) bool { return s.Synchronous }),
		"Each fault began while the synchronous replica was in sync. At other times, HA waits for the failed node.",
		"Setiap gangguan dimulai saat replika sinkron sudah mutakhir. Di luar itu, HA menunggu node yang gagal.")
	add(s.Lab() && d.ran(func(e *result.Experiment) bool { return e.Fault == result.Hang }),
		"A hung lab node is also disconnected, because its kernel is the host's and would still respond.",
		"Node lab yang macet juga diputus dari jaringan, karena kernelnya adalah kernel host dan akan tetap merespons.")
	add(!s.Lab(), "Other guests and the network to the measuring machine can have affected the figures.",
		"Guest lain dan jaringan menuju mesin pengukur dapat memengaruhi hasil.")
	add(!s.Lab() && d.ran((*result.Experiment).InjectsFaults),
		"The moment of a fault is inferred from the last response. Cables that are pulled one by one blur it.",
		"Saat terjadinya gangguan disimpulkan dari respons terakhir. Kabel yang dicabut satu per satu membuatnya "+
			"kurang tepat.")
	add(s.Settings.Image == "" && d.ran(isVM),
		"The probe guest is tiny. A full system has more memory to copy, and takes longer to boot.",
		"Guest probe sangat kecil. Sistem lengkap memiliki lebih banyak memori untuk disalin dan boot-nya lebih lama.")
	add(fewest > 0 && fewest < 10,
		"Some experiments have only %s. Their range understates the spread, and rare failures go unseen.",
		"Sebagian eksperimen hanya memiliki %s. Rentangnya lebih sempit daripada sebaran sebenarnya, "+
			"dan kegagalan langka tidak terlihat.",
		d.count(fewest, "trial", "percobaan"))
	add(true, "One guest was measured at a time. Failures of disks and of storage servers were not tested.",
		"Pengukuran dilakukan pada satu guest dalam satu waktu. Kegagalan disk dan server penyimpanan tidak diuji.")
	add(!s.BothWorkloads, "%s", "%s", d.ledgerOnly())
	add(!s.Lab() && d.ran(hasParallelWrites),
		"The integrity workload had a small disk, and can miss defects that need a large one.",
		"Beban integritas memakai disk kecil, sehingga dapat melewatkan cacat yang hanya muncul pada disk besar.")
	add(s.Resumed > 0, "The study was interrupted and resumed, so conditions can differ between its parts.",
		"Studi ini sempat terhenti lalu dilanjutkan, sehingga kondisi antarbagiannya dapat berbeda.")
	add(len(env.Earlier) > 0, "Earlier parts ran with other software: %s.",
		"Bagian sebelumnya dijalankan dengan perangkat lunak lain: %s.",
		strings.Join(env.Earlier, "; "))
	title := d.t("Threats to validity", "Ancaman terhadap validitas")
	return section{title: title, blocks: []block{{title: title, items: items}}}
}
