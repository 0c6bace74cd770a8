package catalog

import _ "embed" // the key

// proxmoxKeys are Proxmox's release keys for Debian 13 (24B3 0F06 ECC1 836A 4E5E FECB A7BC D142 0BFE 778E) and Debian
// 12 (F4E1 36C6 7CDC E41A E6DE 6FC8 1140 AF8F 639E 0C39).
//
//go:embed proxmox.gpg
var proxmoxKeys string

// Builtin returns the publishers' sources.
func Builtin() []Source {
	sources := []Source{
		{Name: "debian", Type: TypeBuiltin, Images: []Image{debian("13", "trixie"), debian("12", "bookworm")}},
		{Name: "ubuntu", Type: TypeBuiltin, Images: []Image{
			ubuntu("26.04", "resolute"), ubuntu("24.04", "noble"), ubuntu("22.04", "jammy"),
		}},
		{Name: "alpine", Type: TypeBuiltin, Images: []Image{alpine("3.24", "alpine-3.24.2-x86_64-cloudinit-r2")}},
		{Name: "rocky", Type: TypeBuiltin, Images: []Image{rocky("10", "x86-64-v3"), rocky("9", "x86-64-v2")}},
		// The distributions publish no container templates with an SSH server. Proxmox does, of Debian and Ubuntu.
		{
			Name: "proxmox", Type: TypeAplinfo, URL: "http://download.proxmox.com/images/aplinfo-pve-9.dat.gz",
			Key: []byte(proxmoxKeys), Images: []Image{
				{Name: "debian:13", Kind: CT, Title: "Debian 13"},
				{Name: "debian:12", Kind: CT, Title: "Debian 12"},
				{Name: "ubuntu:26.04", Kind: CT, Title: "Ubuntu 26.04 LTS"},
				{Name: "ubuntu:24.04", Kind: CT, Title: "Ubuntu 24.04 LTS"},
				{Name: "alpine:3.24", Kind: CT, Title: "Alpine Linux 3.24", NoSSH: true},
				{Name: "rocky:10", Kind: CT, Title: "Rocky Linux 10", NoSSH: true},
				{Name: "rocky:9", Kind: CT, Title: "Rocky Linux 9", NoSSH: true},
			},
		},
	}
	for n, s := range sources {
		sources[n].Builtin = true
		for i, image := range s.Images {
			image.Source, image.Origin = s.Name, s.Origin()
			s.Images[i] = image.withDefaults()
		}
	}
	return sources
}

// debian is the "generic" variant. The kernel of "genericcloud" has no driver for a cloud-init drive on SATA.
func debian(version, suite string) Image {
	dir := "https://cloud.debian.org/images/cloud/" + suite + "/latest/"
	return Image{
		Name: "debian:" + version, Kind: VM, Title: "Debian " + version, User: "debian",
		URL: dir + "debian-" + version + "-generic-amd64.qcow2", ChecksumURL: dir + "SHA512SUMS",
	}
}

func ubuntu(version, suite string) Image {
	dir := "https://cloud-images.ubuntu.com/releases/" + suite + "/release/"
	return Image{
		Name: "ubuntu:" + version, Kind: VM, Title: "Ubuntu " + version + " LTS", User: "ubuntu", Format: "qcow2",
		URL: dir + "ubuntu-" + version + "-server-cloudimg-amd64.img", ChecksumURL: dir + "SHA256SUMS",
	}
}

// alpine names a point release, because Alpine has no URL for the latest one.
func alpine(version, release string) Image {
	file := "https://dl-cdn.alpinelinux.org/alpine/v" + version + "/releases/cloud/" + release + ".qcow2"
	return Image{
		Name: "alpine:" + version, Kind: VM, Title: "Alpine Linux " + version, User: "alpine",
		URL: file, ChecksumURL: file + ".sha512",
	}
}

func rocky(version, cpu string) Image {
	file := "https://dl.rockylinux.org/pub/rocky/" + version + "/images/x86_64/Rocky-" + version +
		"-GenericCloud-Base.latest.x86_64.qcow2"
	return Image{
		Name: "rocky:" + version, Kind: VM, Title: "Rocky Linux " + version, User: "rocky", CPU: cpu,
		URL: file, ChecksumURL: file + ".CHECKSUM",
	}
}
