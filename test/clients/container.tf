terraform {
  required_providers {
    proxmox = { source = "bpg/proxmox" }
  }
}

variable "size" { type = number }
variable "memory" { type = number }
variable "started" { type = bool }

provider "proxmox" {
  endpoint = "https://127.0.0.1:8006/"
  username = "root@pam"
  insecure = true
}

resource "proxmox_virtual_environment_container" "web" {
  node_name    = "pve"
  vm_id        = 230
  unprivileged = true
  started      = var.started

  operating_system {
    template_file_id = "local:vztmpl/alpine-3.21-default_20241217_amd64.tar.xz"
  }
  initialization {
    hostname = "web"
    ip_config {
      ipv4 { address = "10.10.1.230/24" }
    }
  }
  network_interface { name = "eth0" }
  memory { dedicated = var.memory }
  disk {
    datastore_id = "local-lvm"
    size         = var.size
  }
  mount_point {
    volume = "local-lvm"
    size   = "1G" # the provider replaces the container when this changes
    path   = "/data"
    backup = var.memory > 64
  }
}
