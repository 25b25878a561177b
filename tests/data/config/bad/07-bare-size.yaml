profiles:
  default:
    memory:
      min: 100
      max: 16
