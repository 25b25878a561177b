profiles:
  default:
    cpu:
      min: 0.5%
      max: 8 cores
