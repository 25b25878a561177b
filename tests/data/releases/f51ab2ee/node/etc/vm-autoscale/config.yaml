check_interval: 1s
profiles:
  default: {cooldown: {up: 1s, down: 1s}, watch_first: 0s, cpu: {max: 4, patience: 0s}, allow: {cpu: {max: 1..4}}}
  careful: {mode: recommend}
vms: {101: {policy: threshold}, 115: {prepare: true, cpu: {max: 200%}, memory: {max: 200%, method: balloon}}}
host: {max_cpu: 1%}
select: {vms: [110]}
notify: {weekly: monday 08:00, channels: {phone: {type: webhook, url: 'http://127.0.0.1:39491/'}}}
