profiles:
  default:
    cpu: {max: 8}
    schedule:
      office: {days: [weekdays], from: "08:00", to: "18:00", cpu: {min: 4}}
      friday: {days: [fri], from: "17:00", to: "20:00", cpu: {min: 2}, memory: {min: 8GiB}}
      night: {from: "22:00", to: "06:00", memory: {min: 2GiB, max: 1GiB}}
      weekend: {days: [sat], from: "00:00", to: "24:00", cpu: {min: 12}}
vms:
  101:
    memory: {max: 4GiB}
  102:
    schedule:
      day: {days: [sun], from: "08:00", to: "18:00", cpu: {min: 10}}
      morning: {days: [sun], from: "08:00", to: "12:00", cpu: {max: 16}}
