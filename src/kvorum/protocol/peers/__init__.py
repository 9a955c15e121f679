"""The means by which any component asks or informs other members. Membership is in ``members/``."""
